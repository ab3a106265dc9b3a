"""Sends the commands of a client that begin in the same turn of the event loop in one request."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence

import grpc
import msgspec

from grpc_lite.status import CallError
from pyraft_lite.core.errors import NotLeaderError, TransferInProgressError
from pyraft_lite.objects.messages import REPORT_EFFECTS, Outcome

MOST_COMMANDS = 64
LARGE_COMMAND = 32 * 1024
"""Bytes above which a command is sent alone. So a request has at most 2 MiB."""

GRACE = 0.1
"""Seconds after its timeout in which a request may still say whether it was sent."""

UPGRADE = 10.0
"""Seconds in which each command is sent alone, after a leader of an earlier version has refused several together."""

_CODES = {code.value[0]: code for code in grpc.StatusCode}

REJECTIONS = (
    grpc.StatusCode.FAILED_PRECONDITION,
    grpc.StatusCode.INVALID_ARGUMENT,
    grpc.StatusCode.PERMISSION_DENIED,
    grpc.StatusCode.UNAUTHENTICATED,
    grpc.StatusCode.UNIMPLEMENTED,
)
"""Statuses of requests that were rejected before they ran, and would be rejected again."""

_NO_EFFECT = (NotLeaderError.message, TransferInProgressError.message, "overloaded: ", "the log's disk is full on ")
"""How the details of other rejections start. This is all that the gRPC server and nodes up to 0.11 tell."""


class CommandSender:
    """Each command has an outcome of its own, as if it was sent alone.

    Args:
        method: Returns the coroutine function for a method of the service.
        node: The id of the node in this process, which wants to know soon that a command is committed; or "".

    Attributes:
        index: The greatest index of a command that has ended.
    """

    def __init__(self, method: Callable[[str], Callable[..., Awaitable[bytes]]], node: str = "") -> None:
        self._method = method
        self._node = node
        self._waiting: list[tuple[bytes, float, asyncio.Future[bytes]]] = []
        self._sending: set[asyncio.Task[None]] = set()
        self._alone_until = 0.0
        self.index = 0

    async def send(self, command: bytes, *, timeout: float) -> bytes:
        """Returns the response.

        Raises:
            CallError: There was none. ``had_no_effect`` is set if this attempt cannot run.
        """
        loop = asyncio.get_running_loop()
        if loop.time() < self._alone_until:
            try:
                return await self._method("Command")(command, timeout=timeout, attempts=1)
            except CallError as error:
                raise _with_effect(error) from None
        outcome: asyncio.Future[bytes] = loop.create_future()
        if len(command) > LARGE_COMMAND:
            self._start([(command, timeout, outcome)])
        else:
            if not self._waiting:
                loop.call_soon(self._flush)
            self._waiting.append((command, timeout, outcome))
        try:
            async with asyncio.timeout(timeout + GRACE):
                return await outcome
        except TimeoutError:
            raise CallError(grpc.StatusCode.DEADLINE_EXCEEDED, "no response in time") from None

    def _flush(self) -> None:
        waiting, self._waiting = self._waiting, []
        for first in range(0, len(waiting), MOST_COMMANDS):
            self._start(waiting[first : first + MOST_COMMANDS])

    def _start(self, batch: list[tuple[bytes, float, asyncio.Future[bytes]]]) -> None:
        task = asyncio.get_running_loop().create_task(self._send_all(batch))
        self._sending.add(task)
        task.add_done_callback(self._sending.discard)

    async def _send_all(self, batch: list[tuple[bytes, float, asyncio.Future[bytes]]]) -> None:
        commands, timeouts, waiting = zip(*batch, strict=True)
        outcomes: Sequence[Outcome | CallError]
        try:
            request = msgspec.msgpack.encode((self._node, commands))
            send = self._method("Commands")
            response = await send(request, timeout=max(timeouts), metadata=((REPORT_EFFECTS, "1"),), attempts=1)
            index, outcomes = msgspec.msgpack.decode(response, type=tuple[int, list[Outcome]])
            self.index = max(self.index, index)
        except CallError as error:
            if error.code() is grpc.StatusCode.UNIMPLEMENTED:  # An earlier version. No command has run.
                self._alone_until = asyncio.get_running_loop().time() + UPGRADE
                error = CallError(grpc.StatusCode.UNAVAILABLE, NotLeaderError.message)
            outcomes = [_with_effect(error)] * len(batch)
        except msgspec.DecodeError as error:
            outcomes = [CallError(grpc.StatusCode.INTERNAL, f"malformed response: {error}")] * len(batch)
        for outcome, future in zip(outcomes, waiting, strict=True):
            if future.done():  # Its caller has given up.
                continue
            if isinstance(outcome, bytes):
                future.set_result(outcome)
            elif isinstance(outcome, CallError):
                future.set_exception(outcome)
            else:
                failure = CallError(_CODES[outcome.code], outcome.details)
                future.set_exception(_with_effect(failure, outcome.had_no_effect))


def _with_effect(error: CallError, had_no_effect: bool | None = None) -> CallError:
    """Notes on an error whether the command had no effect: as the node has said, or otherwise as the status implies."""
    code, details = error.status
    if had_no_effect is None:
        had_no_effect = error.had_no_effect or code in REJECTIONS or details.startswith(_NO_EFFECT)
    error.had_no_effect = had_no_effect
    return error
