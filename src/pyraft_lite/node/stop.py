"""How a node stops: the signals, the time limit, and the steps of a graceful stop.

The steps have one goal: no call fails that could have succeeded. So the node first finishes what has arrived, and then
transfers leadership while it still serves. A hung disk or state machine must not keep the process alive, however, so a
signal also starts a timer that ends it.
"""

import asyncio
import contextlib
import faulthandler
import inspect
import logging
import math
import signal
from collections.abc import Callable, Iterator
from functools import partial

from grpc_lite.server.pacing import Pacer
from pyraft_lite.core.errors import RaftError
from pyraft_lite.node.options import STOP_GRACE, NodeOptions
from pyraft_lite.program.signals import on_stop_signals
from pyraft_lite.program.systemd import notify
from pyraft_lite.runtime import Raft, State

logger = logging.getLogger("node")

STOP_TIMEOUT = 8.0
"""Seconds, besides an election timeout for the transfer of leadership, after which a signal ends the process even if
the disk or the state machine hangs. Docker would kill it after 10 seconds, and no log line would name the cause.
A ``stop_grace`` above the default extends it."""

COMMIT_GRACE = 0.25
"""Seconds that a stopping follower waits for the commit of its log."""

OUTCOME_GRACE = 1.0
"""Seconds during which a node still answers ``Await`` after an administrator has shut it down."""

REMOVAL_PAUSE = 0.2
"""Seconds between two checks whether a removed node is added again."""

REMOVAL_CHECKS = 5
"""After so many checks without a leader, a removed node ends."""


class StopRequest:
    """The request to stop, which can arrive before the node has started.

    Attributes:
        event: Is set by a signal, or by ``Node.stop``.
        drain_seconds: The longest time for which a leader holds calls during its transfer. It extends the time limit.
    """

    def __init__(self, options: NodeOptions) -> None:
        self.event = asyncio.Event()
        self.drain_seconds = 0.0
        self._options = options
        self._is_signalled = False

    @contextlib.contextmanager
    def handling_signals(self) -> Iterator[None]:
        """Lets the stop signals set :attr:`event`, and end the process if the context outlasts the time limit."""
        # Not add_signal_handler, which has no effect while a state machine blocks the event loop.
        with on_stop_signals(partial(self._on_signal, asyncio.get_running_loop())):
            try:
                yield
            finally:
                signal.alarm(0)
                faulthandler.cancel_dump_traceback_later()

    def _on_signal(self, loop: asyncio.AbstractEventLoop, received: signal.Signals) -> None:
        if self._is_signalled:  # A second signal must not restart the timeout.
            return
        self._is_signalled = True
        extensions = max(self._options.stop_grace - STOP_GRACE, 0) + max(self.drain_seconds - STOP_GRACE, 0)
        limit = STOP_TIMEOUT + self._options.raft.settings.election_timeout + extensions
        # A log rotation or a closed terminal sends SIGHUP, so that stop is rarely intended.
        level = logging.WARNING if received is signal.SIGHUP else logging.INFO
        # The loop writes the line, since this handler may have interrupted a write to the log.
        loop.call_soon_threadsafe(logger.log, level, "received %s, stopping", received.name)
        loop.call_soon_threadsafe(self.event.set)
        with contextlib.suppress(RuntimeError):  # No thread can start.
            faulthandler.dump_traceback_later(limit, exit=True, file=2)
        signal.alarm(math.ceil(limit) + 1)  # Ends the process without the stacks, if they cannot be written.


class StopSequence:
    """What a running node does from the reason to stop until its server closes."""

    def __init__(self, raft: Raft, options: NodeOptions, is_requested: asyncio.Event, pacer: Pacer) -> None:
        self._raft = raft
        self._options = options
        self._is_requested = is_requested
        self._pacer = pacer

    async def run(self, before_stop: Callable[[], object]) -> None:
        """Waits for a reason to stop, and returns when the server may close."""
        await self._wait_stopped()
        if self._options.owns_process:
            notify("STOPPING=1")
        if self._is_requested.is_set():
            await self._prepare_stop(before_stop)
        elif self._raft.state is State.SHUTDOWN and not self._raft.failure:
            # The client that shut the node down requests the outcome with another call.
            await asyncio.sleep(OUTCOME_GRACE)

    async def _wait_stopped(self) -> None:
        """Waits for a signal, a failure of storage, or, if the options say so, the end of Raft."""
        waits = [self._is_requested.wait(), self._raft.wait_stopped()]
        if self._options.exit_on_shutdown:
            waits.append(self._wait_removed())
        signalled, *others = (asyncio.create_task(wait) for wait in waits)
        await asyncio.wait((signalled, *others), return_when=asyncio.FIRST_COMPLETED)
        if not (signalled.done() or self._raft.failure or self._options.exit_on_shutdown):
            await signalled
        for task in (signalled, *others):
            task.cancel()

    async def _wait_removed(self) -> None:
        """Waits until this node is removed, and no leader has called it for a second: one that is added again first
        receives the entry that removed it."""
        await self._raft.removed.wait()
        remaining = REMOVAL_CHECKS
        while remaining:
            await asyncio.sleep(REMOVAL_PAUSE)
            remaining = remaining - 1 if self._raft.is_removed and not self._raft.leader.address else REMOVAL_CHECKS

    async def _prepare_stop(self, before_stop: Callable[[], object]) -> None:
        self._raft.internal.note_stop_request()
        try:
            if inspect.isawaitable(result := before_stop()):
                await result
        except Exception:
            await self._transfer_leadership()
            raise
        await self._start_waiting_calls()
        await self._apply_own_log()
        await self._transfer_leadership()
        await self._raft.internal.drain.linger()

    async def _start_waiting_calls(self) -> None:
        """Lets a burst that has arrived before the stop start while this node still leads."""
        pacer = self._pacer
        if pacer.has_backlog:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(STOP_GRACE):
                    await pacer.wait()
                    await asyncio.sleep(0)  # Raft proposes the last commands in the next turn.

    async def _apply_own_log(self) -> None:
        """Lets a follower learn that its last entries are committed, so that its last snapshot holds them (G16)."""
        raft = self._raft
        with contextlib.suppress(RaftError, TimeoutError):
            async with asyncio.timeout(COMMIT_GRACE):
                while raft.guard.snapshots_at_stop and raft.leader.address and raft.applied_index < raft.last_index:
                    if raft.state is State.LEADER:
                        return
                    await raft.wait_applied(raft.last_index)

    async def _transfer_leadership(self) -> None:
        if self._raft.state is not State.LEADER or len(self._raft.configuration.voters) < 2:
            return
        logger.info("transferring leadership, since this node is stopping")
        try:
            await self._raft.leadership_transfer()
        except RaftError as error:
            logger.warning("could not transfer leadership before stopping: %s", error)
