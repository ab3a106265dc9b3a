"""Decides whether a client may retry a call that has failed in the application's code. It does no I/O.

Clients retry UNAVAILABLE, RESOURCE_EXHAUSTED and CANCELLED, unless the trailer ``NO_RETRY`` forbids it. So if a retry
could double a write, the call gets that trailer, or UNKNOWN. A call that the node turns away before its method has
started always gets UNAVAILABLE. ``tests/node/services/retries.txt`` lists the outcome of each combination.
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
    INTERCEPTOR = auto()  # It has raised the error, or passed on one that is not a RaftError or CallError.


class Failure(NamedTuple):
    """The facts of a failed call."""

    name: str
    request: Any
    place: Place
    error: Exception | None = None  # None: the call was cancelled, as when the node stops.
    may_have_led: bool = True  # Otherwise this node cannot have proposed a command.


class Verdict(NamedTuple):
    code: StatusCode
    details: str
    forbids_retry: bool = False  # Whether the trailers include NO_RETRY.


def decide(failure: Failure, unrepeatable: Collection[str], *, has_commands: bool) -> Verdict:
    """Returns the status and the trailer of a failed call. The server replaces the status of a cancelled one.

    ``has_commands`` tells whether a command may take effect. Only unrepeatable methods with one response count theirs.
    """
    error, is_safe = failure.error, _is_safe_to_repeat(failure, unrepeatable)
    if error is None:
        return Verdict(StatusCode.UNAVAILABLE, "", forbids_retry=not is_safe)
    if isinstance(error, RaftError):
        may_take_effect = has_commands or not error.had_no_effect
        if isinstance(error, OverloadedError | DiskFullError) and may_take_effect and not is_safe:
            return Verdict(StatusCode.UNKNOWN, str(error))
        return Verdict(status_code(error, retriable=is_safe), str(error))
    if isinstance(error, CallError):
        code, details = error.status
        would_repeat = code is StatusCode.RESOURCE_EXHAUSTED and has_commands and not is_safe
        if code in (StatusCode.UNAVAILABLE, StatusCode.CANCELLED) and not is_safe:
            code = StatusCode.UNKNOWN
        return Verdict(code, details, forbids_retry=would_repeat or forbids_retry(error))
    if isinstance(error, PreconditionError):
        return Verdict(StatusCode.FAILED_PRECONDITION, str(error))
    return Verdict(StatusCode.INVALID_ARGUMENT, str(error))


def _is_safe_to_repeat(failure: Failure, unrepeatable: Collection[str]) -> bool:
    name, error = failure.name, failure.error
    if name not in unrepeatable:
        return True
    if failure.place is Place.STREAM:
        return error is None
    if isinstance(error, RaftError) and not failure.may_have_led:
        return True
    if not isinstance(unrepeatable, Mapping):
        return False
    if failure.place is Place.INTERCEPTOR:  # The application's function judges only the method's own failure.
        return error is None
    if error is None:
        error = ShutdownError()
    return isinstance(error, RaftError | CallError) and not unrepeatable[name](failure.request, error)
