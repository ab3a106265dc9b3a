"""Runs an application's job while this node leads, and reports it if it keeps failing."""

import asyncio
import inspect
import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress
from contextvars import Context, copy_context
from datetime import timedelta
from math import inf

from grpc_lite import system
from grpc_lite.durations import in_seconds
from pyraft_lite.clients.backoff import Backoff
from pyraft_lite.core.errors import RaftError
from pyraft_lite.runtime import Raft, State
from pyraft_lite.status.migrations import is_migration

MAX_NAME_LENGTH = 100

FIRST_BACKOFF, LONGEST_BACKOFF = 0.1, 10.0

RECOVERY_TIME = 60.0
"""A job stops counting as failing once a pass has run so many seconds longer than the last failed one."""

GRACE_PERIOD = 2.0
"""Seconds that a cancelled pass has for its cleanup, before it is cancelled again."""

logger = logging.getLogger("node")


class LeaderJob:
    """See :meth:`Node.add_leader_job`. One task starts the passes of each term, after the previous term's has finished.

    Each pass has a task of its own, so the job's code can neither swallow nor imitate the cancellation of that loop.
    """

    def __init__(
        self, raft: Raft, name: str, work: Callable[[], Awaitable[object]], interval: float | timedelta | None
    ) -> None:
        if not (0 < len(name) <= MAX_NAME_LENGTH and name.isprintable()):
            raise ValueError(f"name is {name!r:.200}, must have 1 to {MAX_NAME_LENGTH} printable characters")
        if is_migration(name) or name.startswith("revision "):  # The status and the alerts rely on these names.
            raise ValueError(f"name is {name!r}, must not start with 'revision ', or be 'migration' and a number")
        if not callable(work) or inspect.isasyncgenfunction(work):
            raise TypeError(
                f"work is {work!r:.80}: pass an async function, such as clean_up or lambda: clean_up(store)"
            )
        seconds = in_seconds(interval)
        if seconds is not None and not (isinstance(seconds, int | float) and 0 < seconds < inf):
            raise ValueError(f"interval is {interval!r}, must be a positive number of seconds, a timedelta or None")
        self._raft = raft
        self._name = name
        self._work = work
        self._interval = seconds
        self._failures = raft.internal.job_failures
        self._role_changed = asyncio.Event()
        raft.observe(lambda _: self._role_changed.set())
        raft.supervise(name, self._follow_terms())

    @property
    def _term(self) -> int:
        """The term in which this node leads, or 0."""
        return self._raft.term if self._raft.state is State.LEADER else 0

    async def _follow_terms(self) -> None:
        while True:
            await self._wait_for_end_of(0)
            passes = self._raft.supervise(self._name, self._run_passes(term := self._term))
            await self._wait_for_end_of(term)
            passes.cancel()
            await asyncio.wait([passes])
            self._failures.clear(self._name)

    async def _wait_for_end_of(self, term: int) -> None:
        while self._term == term:
            self._role_changed.clear()
            await self._role_changed.wait()

    async def _run_passes(self, term: int) -> None:
        backoff, context = Backoff(FIRST_BACKOFF, LONGEST_BACKOFF), copy_context()
        while self._term == term:
            try:
                await self._raft.read_index()  # The state then has all acknowledged writes.
            except RaftError:  # The node is overloaded, or about to step down.
                await asyncio.sleep(FIRST_BACKOFF)
                continue
            began = system.monotonic()
            finished = await self._run_pass(context)
            if self._term != term:
                return
            try:
                has_more = finished.result() is True
            except (Exception, asyncio.CancelledError) as error:  # It may cancel itself, or await a cancelled future.
                self._note_failure(error, system.monotonic() - began)
                await asyncio.sleep(backoff.after())
                continue
            self._failures.clear(self._name)
            backoff.reset()
            if self._interval is None and not has_more:
                return
            await asyncio.sleep(0 if has_more else self._interval or 0)

    async def _run_pass(self, context: Context) -> asyncio.Task[object]:
        """Returns the finished task of a pass. A cancellation propagates only once the pass has finished."""

        async def work() -> object:
            return await self._work()

        running = asyncio.create_task(work(), name=self._name, context=context)
        # Nothing reads the error of a pass that has outlasted its term, and asyncio would complain about that.
        running.add_done_callback(lambda task: task.cancelled() or task.exception())
        try:
            await asyncio.wait([running])
        except asyncio.CancelledError:
            self._keep_cancelling(running)
            while not running.done():
                with suppress(asyncio.CancelledError):  # A stop may follow a step-down.
                    await asyncio.wait([running])
            raise
        return running

    def _keep_cancelling(self, running: asyncio.Task[object]) -> None:
        if running.cancel():
            running.get_loop().call_later(GRACE_PERIOD, self._cancel_again, running)

    def _cancel_again(self, running: asyncio.Task[object]) -> None:
        if not running.done():
            text = "%s is still running after its term or a stop, and is cancelled again: its cleanup has %g s"
            logger.error(text, self._name, GRACE_PERIOD)
            self._keep_cancelling(running)

    def _note_failure(self, error: BaseException, seconds: float) -> None:
        self._failures.add(self._name, type(error).__name__, seconds + RECOVERY_TIME)
        text = "%s failed, and runs again while this node leads: %r"
        if isinstance(error, RaftError) and error.had_no_effect:  # As during a transfer. The job has no bug.
            logger.warning(text, self._name, error)
        else:
            logger.error(text, self._name, error, exc_info=error)
