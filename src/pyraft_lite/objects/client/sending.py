"""Sends the calls of a client that start in the same turn of the event loop in one request."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import NamedTuple

import grpc
import msgspec

from grpc_lite.status import CallError
from pyraft_lite.clients.compat import reason_of
from pyraft_lite.clients.leader_channel import NotSentError
from pyraft_lite.clients.reasons import NO_EFFECT
from pyraft_lite.core.errors import NotLeaderError
from pyraft_lite.objects.messages import Failure, Outcome

MOST_CALLS = 64
LARGE_CALL = 32 * 1024
"""Bytes above which a call is sent alone. So a request has at most 2 MiB."""

LARGE_RESPONSE = 1024 * 1024
"""Bytes from which a response to queries has probably omitted the last ones because of their size."""

LINGER = 0.005
"""Seconds for which a batch waits for the previous one. Threads call one by one, and would send many small batches."""

GRACE = 0.1
"""Seconds after its timeout in which a request may still say whether it was sent."""

UPGRADE = 10.0
"""Seconds in which each call is sent alone, after a leader of a previous release has rejected a batch."""

_CODES = {code.value[0]: code for code in grpc.StatusCode}

REJECTIONS = (
    grpc.StatusCode.FAILED_PRECONDITION,
    grpc.StatusCode.INVALID_ARGUMENT,
    grpc.StatusCode.PERMISSION_DENIED,
    grpc.StatusCode.UNAUTHENTICATED,
    grpc.StatusCode.UNIMPLEMENTED,
)
"""Statuses of requests that were rejected before they ran, and would be rejected again."""

decode_batch = msgspec.msgpack.Decoder(tuple[int, list[Outcome]]).decode

Attempt = Callable[[str, bytes, float], Awaitable[bytes]]
"""Calls a method of the leader's service once, with a request and a timeout."""


class _Call(NamedTuple):
    request: bytes
    deadline: float
    outcome: asyncio.Future[bytes]


class Sender:
    """Batches commands, or queries. Each has an outcome of its own, as if it was sent alone.

    Args:
        single, batch: The methods of the service for one call, and for several.
        node: The id of the node in this process, which wants to know soon that a command is committed; or "".

    Attributes:
        index: The greatest index of a command that has finished.
    """

    def __init__(self, attempt: Attempt, single: str, batch: str, node: str = "") -> None:
        self._attempt = attempt
        self._single, self._batch = single, batch
        self._node = node
        self._waiting: list[_Call] = []
        self._flushing: asyncio.Handle | None = None
        self._sending: dict[asyncio.Task[None], list[_Call]] = {}
        self._alone_until = 0.0
        self._is_direct = False  # A call is in ``_send_first``.
        self.index = 0

    def send(self, request: bytes, deadline: float) -> Awaitable[bytes]:
        """Returns the response, or raises a CallError whose ``had_no_effect`` is set if this attempt cannot run."""
        loop = asyncio.get_running_loop()
        if self._alone_until and loop.time() < self._alone_until:
            return self._send_single(request, deadline)
        call, is_large = _Call(request, deadline, loop.create_future()), len(request) > LARGE_CALL
        if is_large:
            self._flush()
        self._waiting.append(call)
        if is_large or len(self._waiting) == MOST_CALLS:
            self._flush()
        elif len(self._waiting) == 1 and not self._is_direct and all(task.done() for task in self._sending):
            return self._send_first(call)
        elif self._flushing is None:
            self._flushing = loop.call_later(LINGER, self._flush)
        return call.outcome

    async def _send_first(self, call: _Call) -> bytes:
        """Starts the batch of this turn. A call that stays alone is sent from its caller's task, which saves a task."""
        self._is_direct = True
        try:
            await asyncio.sleep(0)
            if len(self._waiting) == 1 and self._waiting[0] is call:
                await self._send_batch([self._waiting.pop()])
        except BaseException:
            call.outcome.cancel()
            raise
        finally:
            self._is_direct = False
            self._flush()
        return await call.outcome

    def drop_abandoned(self) -> None:
        """Cancels the requests for which no caller waits anymore, so that the leader does not start their calls."""
        self._waiting = [call for call in self._waiting if not call.outcome.done()]
        for task, batch in self._sending.items():
            if all(call.outcome.done() for call in batch):
                task.cancel()

    def _flush(self) -> None:
        if self._flushing is not None:
            self._flushing.cancel()
        batch, self._waiting, self._flushing = self._waiting, [], None
        if batch:
            self._start(batch)

    def _start(self, batch: list[_Call]) -> None:
        task = asyncio.get_running_loop().create_task(self._send_batch(batch))
        self._sending[task] = batch
        task.add_done_callback(self._sent)

    def _sent(self, task: asyncio.Task[None]) -> None:
        batch = self._sending.pop(task)
        error = CallError(grpc.StatusCode.CANCELLED, "cancelled") if task.cancelled() else task.exception()
        if isinstance(error, Exception):  # No timer would wake the callers.
            for call in batch:
                _finish(call.outcome, error)
        if not self._is_direct:
            self._flush()

    async def _send_single(self, request: bytes, deadline: float) -> bytes:
        try:
            return await self._attempt(self._single, request, max(deadline - asyncio.get_running_loop().time(), 0))
        except CallError as error:
            raise _with_effect(error) from None

    async def _send_batch(self, batch: list[_Call]) -> None:
        if len(batch) == 1 and self._single == "Query":  # Only the response to a batch has the index of a command.
            _finish(batch[0].outcome, await self._send_single(batch[0].request, batch[0].deadline))
            return
        loop, last = asyncio.get_running_loop(), max(call.deadline for call in batch)
        # A timer for each call would cost more than the call. Most have the deadline of the request.
        timers = [loop.call_at(x.deadline + GRACE, _time_out, x.outcome) for x in batch if x.deadline + GRACE < last]
        try:
            request = msgspec.msgpack.encode((self._node, [call.request for call in batch]))
            index, outcomes = decode_batch(await self._attempt(self._batch, request, max(last - loop.time(), 0)))
        except CallError as error:
            if error.code() is not grpc.StatusCode.UNIMPLEMENTED:
                raise _with_effect(error) from None
            self._alone_until = loop.time() + UPGRADE  # A previous release. No call has run.
            raise NotSentError(grpc.StatusCode.UNAVAILABLE, NotLeaderError.message) from None
        except msgspec.DecodeError as error:
            raise CallError(grpc.StatusCode.INTERNAL, f"malformed response: {error}") from None
        finally:
            for timer in timers:
                timer.cancel()
        self.index = max(self.index, index)
        for outcome, call in zip(outcomes, batch, strict=False):
            _finish(call.outcome, outcome)
        if rest := [call for call in batch[len(outcomes) :] if not call.outcome.done()]:
            # Slow queries stay together, and so take one place in the leader's line. Large results need a message each.
            are_slow = outcomes and sum(len(each) for each in outcomes if isinstance(each, bytes)) < LARGE_RESPONSE
            for part in [rest] if are_slow else [[call] for call in rest]:
                self._start(part)


def _finish(future: asyncio.Future[bytes], outcome: Outcome | Exception) -> None:
    if future.done():  # Its caller has given up.
        return
    if isinstance(outcome, bytes):
        future.set_result(outcome)
    elif isinstance(outcome, Exception):
        future.set_exception(outcome)
    else:
        future.set_exception(error_of(outcome))


def error_of(failure: Failure) -> CallError:
    """Returns the error of a failed call, with its ``had_no_effect``."""
    return _with_effect(CallError(_CODES[failure.code], failure.details, failure.reason), failure.had_no_effect)


def _time_out(future: asyncio.Future[bytes]) -> None:
    _finish(future, CallError(grpc.StatusCode.DEADLINE_EXCEEDED, "no response in time"))


def _with_effect(error: CallError, had_no_effect: bool | None = None) -> CallError:
    """Notes on an error whether the command had no effect: as the node has said, or otherwise as the status implies."""
    if had_no_effect is None:
        had_no_effect = error.had_no_effect or error.code() in REJECTIONS or reason_of(error) in NO_EFFECT
    error.had_no_effect = had_no_effect
    return error
