"""Decides whether a client may retry a call that has failed in the application's code. It does no I/O.

Clients retry UNAVAILABLE, RESOURCE_EXHAUSTED and CANCELLED, unless the trailer ``NO_RETRY`` forbids it. A change of
leader or a shutdown gives UNAVAILABLE if a retry is safe, and otherwise UNKNOWN. A retry is safe if:

* ``unrepeatable``, the argument of ``Node.add_service``, does not list the method;
* or Raft has failed the call on a node that has not led since the call started;
* or ``unrepeatable`` maps the method to a function, and that returns False.

Streams and interceptors differ slightly, and programs rely on that. ``tests/node/services/retries.txt`` has each case.
The application's own aborts and the statuses that a follower relays pass unchanged. Other exceptions become UNKNOWN.
"""

from collections.abc import Collection, Mapping
from enum import Enum, auto
from typing import Any, NamedTuple

from grpc import StatusCode

from grpc_lite.status import CallError, forbids_retry
from pyraft_lite.core.errors import DiskFullError, OverloadedError, RaftError, ShutdownError
from pyraft_lite.node.services.failures import PreconditionError
from pyraft_lite.transport.error_codes import status_code


class Place(Enum):
    """Where a call has failed."""

    METHOD = auto()  # A method with one response.
    STREAM = auto()  # A method that streams its responses.
    INTERCEPTOR = auto()  # An interceptor. A method's ValueError passes through it, and also counts as its error.


class Failure(NamedTuple):
    """The facts of a failed call."""

    name: str
    request: Any
    place: Place
    error: Exception | None = None  # None: the call was cancelled, as when the node stops.
    may_have_led: bool = True  # If False, this node cannot have proposed a command for the call.


class Verdict(NamedTuple):
    """The status of a failed call, and whether its trailers include NO_RETRY."""

    code: StatusCode
    details: str
    no_retry: bool = False


def decide(failure: Failure, unrepeatable: Collection[str], *, has_commands: bool) -> Verdict:
    """Returns the status and the trailer of a failed call. The server replaces the status of a cancelled one.

    ``has_commands`` tells whether a command may take effect. Only unrepeatable methods with one response know.
    """
    error, is_safe = failure.error, _is_safe_to_retry(failure, unrepeatable)
    if error is None:
        return Verdict(StatusCode.UNAVAILABLE, "", no_retry=not is_safe)
    if isinstance(error, RaftError):
        may_take_effect = has_commands or not error.had_no_effect
        if isinstance(error, OverloadedError | DiskFullError) and may_take_effect and not is_safe:
            return Verdict(StatusCode.UNKNOWN, str(error))
        return Verdict(status_code(error, retriable=is_safe), str(error))
    if isinstance(error, CallError):
        code, details = error.status
        would_duplicate = code is StatusCode.RESOURCE_EXHAUSTED and has_commands and not is_safe
        if code in (StatusCode.UNAVAILABLE, StatusCode.CANCELLED) and not is_safe:
            code = StatusCode.UNKNOWN
        return Verdict(code, details, no_retry=would_duplicate or forbids_retry(error))
    if isinstance(error, PreconditionError):
        return Verdict(StatusCode.FAILED_PRECONDITION, str(error))
    return Verdict(StatusCode.INVALID_ARGUMENT, str(error))  # A ValueError or a DecodeError.


def _is_safe_to_retry(failure: Failure, unrepeatable: Collection[str]) -> bool:
    name, error = failure.name, failure.error
    if name not in unrepeatable:
        return True
    if failure.place is Place.STREAM:  # It fails with UNKNOWN even on a follower, but a cancellation adds no trailer.
        return error is None
    if isinstance(error, RaftError) and not failure.may_have_led:
        return True
    if not isinstance(unrepeatable, Mapping):
        return False
    if failure.place is Place.INTERCEPTOR:  # The function is not asked here, and a cancellation adds no trailer.
        return error is None
    if error is None:  # The function needs an error.
        error = ShutdownError()
    return isinstance(error, RaftError | CallError) and not unrepeatable[name](failure.request, error)
