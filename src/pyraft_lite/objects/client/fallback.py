"""Lets a call go through during a rolling upgrade, unless it uses something that a node lacks."""

import re

import grpc

from grpc_lite import system
from grpc_lite.status import CallError
from pyraft_lite.objects.codec.calls.arguments import UNDECODABLE, is_exact
from pyraft_lite.objects.errors import UpgradeNeededError
from pyraft_lite.objects.messages import WAITS
from pyraft_lite.objects.methods import Method

MEMORY = 1.0
"""Seconds for which a client assumes that its leader still runs 0.11 or older."""

_LACKS_PARAMETER = re.compile(
    r"^\w+ is not available until node |has only \d+ parameters( in the version of the leader)?$"
)
"""Only then may a default be left out. A member that has the parameter may have a different default."""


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
        code, details = error.status
        if code is grpc.StatusCode.FAILED_PRECONDITION and _LACKS_PARAMETER.search(details):
            return method.arguments.without_default(arguments)
        if code is not grpc.StatusCode.INVALID_ARGUMENT or not is_exact(arguments) or details.startswith(UNDECODABLE):
            return None
        self._legacy_until = system.monotonic() + MEMORY
        if compatible := _compatible(method, arguments):
            return compatible
        raise UpgradeNeededError(f"{WAITS}: {method.name} needs pyraft-lite 0.12: upgrade {node}") from None


def _compatible(method: Method, arguments: bytes) -> bytes | None:
    return None if method.arguments.is_new else method.arguments.to_compatible(arguments)
