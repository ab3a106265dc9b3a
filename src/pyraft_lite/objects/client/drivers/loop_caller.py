"""Chooses between the caller's event loop and that of the embedded node for each awaited call.

As on a lane, the caller makes only the first attempt, in the client's one session. The commands of its event loop use
only one of the two paths at a time, so that only a failover can change their order.
"""

import asyncio

import msgspec

from grpc_lite import system
from grpc_lite.per_process import PerProcess
from pyraft_lite.objects.client.batches import MOST_CALLS
from pyraft_lite.objects.client.call import Call
from pyraft_lite.objects.client.contexts import Key, call_timeout, key_for
from pyraft_lite.objects.client.direct.attempt import DirectAttempt
from pyraft_lite.objects.client.direct.loop_link import LoopLink
from pyraft_lite.objects.client.drivers.event_loop import EventLoopDriver
from pyraft_lite.objects.client.drivers.first_attempt import cancel, first_response, may_bypass_loop, prepare
from pyraft_lite.objects.client.interface import Client, WaitOnLoop
from pyraft_lite.objects.client.key_errors import add_key_advice
from pyraft_lite.objects.messages import ExactResponse
from pyraft_lite.objects.methods import Method

MIN_TIMEOUT = 0.001
"""Seconds that a command keeps after it has waited for its turn."""


class LoopCaller:
    """Any event loop may call :meth:`respond`, but only that of ``link`` sends calls itself."""

    def __init__(self, client: Client, driver: EventLoopDriver, link: LoopLink, wait: WaitOnLoop) -> None:
        self.client = client
        self._state = driver.state
        self._resume = driver.resume
        self._link = PerProcess[LoopLink]()
        self._link.set(link)
        self._wait = wait
        self._direct_commands = 0
        self._relayed_commands = 0
        self._has_drained = asyncio.Event()
        self._turn = asyncio.Lock()
        self._waiting = 0
        self._latest_failure = object()  # See ``DirectCaller`` (G2).
        self._handled_failure = self._latest_failure

    async def close(self) -> None:
        link = self._link.get()
        if link is not None:
            await link.close()

    async def respond(self, method: Method, arguments: bytes, key: Key | None) -> ExactResponse:
        """The form of :meth:`ObjectClient.respond` for other event loops."""
        link = self._link.get()
        try:
            if method.is_local or link is None or link.loop is not asyncio.get_running_loop():
                return await self._wait(self.client.respond(method, arguments, key))
            # A call that has just been cancelled has yet to note its failure. All calls yield, to keep their order.
            await asyncio.sleep(0)
            if self._may_send(link, method, arguments):
                return await self.respond_on(link, method, arguments, key or key_for(method, arguments))
            return await self._relay(method, arguments, key)
        except BaseException:
            self._latest_failure = object()
            raise

    def _may_send(self, link: LoopLink, method: Method, arguments: bytes) -> bool:
        if self._latest_failure is not self._handled_failure or link.in_flight >= MOST_CALLS:
            return False
        if method.is_command and (self._relayed_commands or not self._has_ready_session()):
            return False
        return may_bypass_loop(self._state, method, arguments) and link.note_call()

    def _has_ready_session(self) -> bool:
        """Returns whether a command can start without a new session, and without settling an unknown outcome."""
        session = self._state.own.session
        return session is not None and session.is_settled and not session.may_have_expired

    async def respond_on(self, link: LoopLink, method: Method, arguments: bytes, key: Key | None) -> ExactResponse:
        """Makes the first attempt on the caller's event loop, and leaves any others to that of the client."""
        state = self._state
        attempt = DirectAttempt(Call(state, method, arguments, key), state.time_limit, self._resume)
        if method.is_command:
            self._direct_commands += 1
        try:
            if prepare(state, state.own, attempt) and not attempt.is_taken_over:
                await link.send(attempt, msgspec.msgpack.encode(attempt.request))
            response = first_response(state, attempt)
            if response is not None:
                return response
            self._latest_failure = object()  # Later commands must not overtake this call.
            return await self._wait(attempt.finish())
        except BaseException:
            cancel(state.own, attempt)
            raise
        finally:
            if method.is_command:
                self._direct_commands -= 1
            if not self._direct_commands:
                self._has_drained.set()

    async def _relay(self, method: Method, arguments: bytes, key: Key | None) -> ExactResponse:
        """Makes a call through the client's event loop."""
        failure = self._latest_failure
        timeout = self._state.time_limit
        if method.is_command:
            self._relayed_commands += 1
        try:
            if method.is_command and (self._direct_commands or self._waiting):
                with call_timeout(await self._wait_for_turn(timeout, key)):
                    response = await self._wait(self.client.respond(method, arguments, key))
            else:
                response = await self._wait(self.client.respond(method, arguments, key))
        finally:
            if method.is_command:
                self._relayed_commands -= 1
        self._handled_failure = failure
        return response

    async def _wait_for_turn(self, timeout: float, key: Key | None) -> float:
        """Waits for the commands that took the direct path, and returns the rest of the timeout."""
        deadline = system.monotonic() + timeout
        self._waiting += 1
        try:
            async with asyncio.timeout(timeout), self._turn:
                if self._direct_commands:
                    self._has_drained.clear()
                    await self._has_drained.wait()
        except TimeoutError:
            error = TimeoutError(f"the call was not sent: previous commands got no response in {timeout:g} s")
            add_key_advice(error, key)
            raise error from None
        finally:
            self._waiting -= 1
        return max(round(deadline - system.monotonic(), 3), MIN_TIMEOUT)
