"""Lets a call go through during a rolling upgrade, unless it uses something that a node lacks."""

import grpc

from grpc_lite import system
from grpc_lite.status import CallError
from pyraft_lite.clients.compat import reason_of
from pyraft_lite.clients.reasons import Reason
from pyraft_lite.objects.codec.calls.arguments import is_exact
from pyraft_lite.objects.errors import UpgradeNeededError
from pyraft_lite.objects.messages import Command, KeyedCommand
from pyraft_lite.objects.methods import Method

MEMORY = 1.0
"""Seconds for which a client assumes that its leader still runs 0.11 or older."""

_UNDECODABLE = "cannot decode the arguments"
"""Starts the error of 0.12 for malformed exact arguments. Other texts without a reason come from a node up to 0.11."""

_MALFORMED = "malformed request"
"""Starts the error of 0.11 for a kind of request that it lacks."""


class Fallback:
    """Chooses the form of the arguments that a client sends."""

    def __init__(self) -> None:
        self._legacy_until = 0.0

    def first(self, method: Method, arguments: bytes) -> bytes:
        """Returns the arguments for the first attempt."""
        if self._legacy_until and system.monotonic() < self._legacy_until and is_exact(arguments):
            return _compatible(method, arguments) or arguments
        return arguments

    def after(self, method: Method, arguments: bytes, error: CallError, node: str) -> bytes | None:
        """Returns other arguments with the same meaning, after a node has rejected a call; None if there are none.

        Raises:
            UpgradeNeededError: The call must wait until that node is upgraded.
        """
        if reason_of(error) == Reason.LACKS_PARAMETER:  # A member that has the parameter may have a different default.
            return method.arguments.without_default(arguments)
        code, details = error.status
        if error.reason or code is not grpc.StatusCode.INVALID_ARGUMENT:
            return None
        if not is_exact(arguments) or details.startswith(_UNDECODABLE):
            return None
        self._legacy_until = system.monotonic() + MEMORY
        compatible = _compatible(method, arguments)
        if compatible:
            return compatible
        raise _awaiting_upgrade(f"{method.name} needs", node) from None


def check_key_support(request: Command, error: CallError, node: str) -> None:
    """Raises UpgradeNeededError if a node has rejected a command because it lacks idempotency keys."""
    if isinstance(request, KeyedCommand) and not error.reason and error.status[1].startswith(_MALFORMED):
        raise _awaiting_upgrade("idempotency keys need", node) from None


def _awaiting_upgrade(need: str, node: str) -> UpgradeNeededError:
    text = f"waiting for a new cluster version: {need} pyraft-lite 0.12: upgrade {node}"
    return UpgradeNeededError(text).because(Reason.AWAITS_VERSION)


def _compatible(method: Method, arguments: bytes) -> bytes | None:
    if method.arguments.is_new:
        return None
    return method.arguments.to_compatible(arguments)
