"""Decides whose state wins when the leader changes (G14, G15)."""

import asyncio
import logging
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

import msgspec

from pyraft_lite.core.configuration import Server
from pyraft_lite.core.errors import DiskFullError, NotLeaderError, RaftError, TransferError
from pyraft_lite.objects.messages import ClusterVersion
from pyraft_lite.objects.server.checks.comparison import INTERRUPTION, Comparison
from pyraft_lite.objects.server.checks.peers import Peers, Question, Report
from pyraft_lite.objects.server.checks.rounds import WITHOUT_COMMAND, Rounds
from pyraft_lite.runtime import Raft, State

ANSWER_TIMEOUT = 1.0
"""Seconds that a new leader waits for a report on which its decision depends."""

STEP_DOWN_TIMEOUT = 2.0
"""Seconds that a leader holds commands while it waits for a successor with its state."""

RETRY_INTERVAL = 0.05

_OUTRUN = "no node that finished the command answers: start one, or restart this one with a higher --max_command_time"

logger = logging.getLogger("node")


class Leadership:
    """Holds calls until a new leader knows that its state wins, and while a leader steps down."""

    def __init__(self, raft: Raft, comparison: Comparison, peers: Peers, rounds: Rounds):
        self._raft = raft
        self._comparison = comparison
        self._peers = peers
        self._rounds = rounds
        self._confirmed = 0, comparison.machine.version  # A new cluster version may permit the first check.
        self._confirming: asyncio.Task[None] | None = None
        self._error: RaftError | None = None
        self._stepping_down = asyncio.Lock()
        raft.observe(lambda change: change.state is State.LEADER and self.confirm())

    @property
    def is_confirmed(self) -> bool:
        """This node leads, and its state is the one that counts."""
        is_current = self._confirmed == (self._raft.term, self._comparison.machine.version)
        return is_current and self._raft.state is State.LEADER and not self._comparison.needs_repair

    @property
    def is_open(self) -> bool:
        """This node may propose commands."""
        return self.is_confirmed and not self._stepping_down.locked()

    @property
    def _is_checked(self) -> bool:
        return self._comparison.mode == "repair" and self._comparison.machine.version is ClusterVersion.EXACT_CALLS

    def confirm(self) -> asyncio.Task[None]:
        """Returns the task that confirms this leader, or replaces it. Starts it if necessary."""
        if self._confirming is None or self._confirming.done():
            self._confirming = self._raft.supervise("checking the state of the new leader", self._try_to_confirm())
        return self._confirming

    async def admit_command(self) -> None:
        """Returns when a command may be proposed.

        Raises:
            RaftError: This node does not lead, or its log accepts no entries. The command has no effect.
        """
        while not self.is_open:
            await self._wait_confirmed()
            async with self._stepping_down:
                pass

    async def _wait_confirmed(self) -> None:
        while not self.is_confirmed:
            if self._raft.state is not State.LEADER:
                raise NotLeaderError
            await asyncio.wait([self.confirm()])
            if self._error is not None and self._error.had_no_effect:
                raise self._error.with_traceback(None)

    async def admit_query(self) -> None:
        """Waits until this leader is confirmed. Queries must work on full disks, which accept no check."""
        while self._raft.state is State.LEADER and not self.is_confirmed:
            await asyncio.wait([self.confirm()], timeout=2 * ANSWER_TIMEOUT)
            if not self._comparison.needs_repair:
                return
            await asyncio.sleep(RETRY_INTERVAL)

    # -- a new leader -------------------------------------------------------------------------------------------------

    async def _try_to_confirm(self) -> None:
        self._error = None
        try:
            while self._raft.state is State.LEADER and not self.is_confirmed:
                async with self._rounds.lock:
                    await self._decide(self._raft.term)
                if self._raft.state is State.LEADER and not self.is_confirmed:
                    await asyncio.sleep(ANSWER_TIMEOUT / 2)
        except RaftError as error:
            self._error = error

    async def _decide(self, term: int) -> None:
        raft, comparison = self._raft, self._comparison
        if not self._is_checked or comparison.has_just_matched(term - 1):
            await raft.read_index()  # Applies the entries of previous leaders, which may change both conditions.
        version = comparison.machine.version
        # After a transfer, the previous leader has just checked this node.
        if (self._is_checked and not comparison.has_just_matched(term - 1)) or comparison.needs_repair:
            index = await self._rounds.spot_check()
            if fields := next(comparison.look_again(is_spot=True), None):
                comparison.diverge(fields, index, WITHOUT_COMMAND)
            reports = await self._collect_reports(index)
            if raft.term != term:
                return
            if comparison.difference is None and (fields := self._find_outvoted(index, reports)):
                is_rollout = any(each.release != comparison.release for each in reports.values())
                comparison.diverge(fields, index, "it was outvoted as the new leader", is_rollout=is_rollout)
            if comparison.needs_repair and not await self._prevail(reports):
                return
        self._confirmed = term, version

    async def _collect_reports(self, index: int) -> dict[Server, Report]:
        """Asks the other voters, until their reports decide whether this leader's state wins."""
        comparison, reports = self._comparison, {}
        differs, own = comparison.needs_repair, comparison.slice_at(index)
        timeout = STEP_DOWN_TIMEOUT if differs else ANSWER_TIMEOUT
        opponents = len(self._peers.voters)  # The nodes that may still agree against this one.
        has_ally = False
        async with self._peers.ask_all(self._peers.voters, Question(index), timeout) as answers:
            async for server, report in answers:
                if report is not None:
                    reports[server] = report
                counts = report is not None and not report.differs
                opposes = bool(report and counts and comparison.differing(own, report.slice))
                opponents -= not opposes
                has_ally |= counts and not opposes
                if counts if differs else has_ally and opponents < self._majority:
                    break
        return reports

    @property
    def _majority(self) -> int:
        return len(self._raft.configuration.voters) // 2 + 1

    def _find_outvoted(self, index: int, reports: dict[Server, Report]) -> list[str]:
        """Returns the fields in which other nodes outvote this one. Leaves only those nodes in ``reports``.

        That takes a majority. Against a node without an ally, one that still has the logged digests is enough, unless
        clients have seen this node's state since.
        """
        comparison, own = self._comparison, self._comparison.slice_at(index)
        counted = {server: report for server, report in reports.items() if not report.differs}
        against = {server: x for server, x in counted.items() if comparison.differing(own, x.slice)}
        is_alone = len(against) == len(counted) and comparison.logged_term > self._confirmed[0]
        for theirs in against.values():
            fields = comparison.differing(own, theirs.slice)
            agreeing = [server for server, x in against.items() if not comparison.differing(theirs.slice, x.slice)]
            is_logged = theirs.release == comparison.release and comparison.is_logged(theirs.slice, fields)
            if len(agreeing) >= self._majority or (is_alone and is_logged):
                for server in reports.keys() - agreeing:
                    del reports[server]
                return fields
        return []

    async def _prevail(self, reports: dict[Server, Report]) -> bool:
        """Transfers leadership to a node with a better state. If there is none, keeps this state, and returns True."""
        comparison = self._comparison
        assert comparison.difference is not None
        better = [
            server
            for server, report in sorted(reports.items(), key=lambda each: len(each[1].wrong))
            if report.wrong < comparison.wrong or (comparison.is_outrun and INTERRUPTION not in report.wrong)
        ]
        if better:
            logger.warning("transferring leadership to %s, which has a better state", better[0].id)
            with suppress(TransferError):  # The core has logged it.
                await self._raft.leadership_transfer(better[0].id)
            return False
        if comparison.is_outrun and comparison.difference.obstacle != _OUTRUN:
            comparison.difference.obstacle = _OUTRUN
            logger.error("this leader accepts no calls: %s", _OUTRUN)
        if comparison.is_outrun or len(reports) + 1 < self._majority:
            return False
        if comparison.interrupted is not None:
            await self._raft.apply(msgspec.msgpack.encode(comparison.interrupted))
        comparison.reset("kept as the leader's state, since no node that answers has a better one")
        self._raft.supervise("storing the leader's state", self._store())
        return True

    async def _store(self) -> None:
        """Takes a snapshot, so that the next start does not replay the entries at which this node differed."""
        try:
            await self._raft.snapshot()
        except RaftError as error:
            logger.warning("could not take a snapshot of the leader's state: %s", error)

    # -- stepping down ------------------------------------------------------------------------------------------------

    @asynccontextmanager
    async def stepping_down(self, successor: str) -> AsyncIterator[str]:
        """See :meth:`Guard.stepping_down`.

        Raises:
            TransferError: No successor is known to have this node's state.
        """
        candidates = [each for each in self._peers.voters if successor in ("", each.id)]
        if not self._is_checked or not candidates or asyncio.current_task() is self._confirming:
            yield successor
            return
        deadline = asyncio.get_running_loop().time() + STEP_DOWN_TIMEOUT
        async with self._stepping_down:
            problems = dict.fromkeys(candidates, "has not answered")
            try:
                async with asyncio.timeout_at(deadline):
                    successor = await self._choose(problems)
            except TimeoutError:
                raise _no_successor(problems) from None
            except DiskFullError:
                pass  # The next leader's own check remains.
            yield successor

    async def _choose(self, problems: dict[Server, str]) -> str:
        """Returns the id of a node in ``problems`` that has this node's state, and notes there why others do not."""
        await self._wait_confirmed()
        check = digests = 0
        async with self._rounds.lock:
            while True:
                if not check:
                    check = await self._rounds.spot_check()
                    digests = await self._rounds.publish(check)
                reports = {}
                async with self._peers.ask_all([*problems], Question(digests, True), STEP_DOWN_TIMEOUT) as answers:
                    async for server, report in answers:
                        if report is not None and not report.differs and report.matched >= check:
                            return server.id
                        if report is not None:
                            reports[server] = report
                            problems[server] = "differs" if report.differs else "was not compared"
                for server, report in reports.items():  # No node has all fields in common with this one.
                    if not report.differs and (report.compared is None or report.compared >= check):
                        await self._share_state(server, report, digests)
                        return server.id
                if not reports:
                    raise _no_successor(problems)
                if not all(each.differs for each in reports.values()):
                    check = 0  # A node has taken a snapshot that may predate the check.
                await asyncio.sleep(RETRY_INTERVAL)

    async def _share_state(self, server: Server, report: Report, index: int) -> None:
        """Lets a successor of a different release take this state, since it cannot tell whether it has it already."""
        if report.release != self._comparison.release and self._raft.freeze_time < STEP_DOWN_TIMEOUT / 8:
            await self._peers.ask(server.address, Question(index, takes_state=True), STEP_DOWN_TIMEOUT / 2)


def _no_successor(problems: dict[Server, str]) -> TransferError:
    reasons = ", ".join(f"{server.id} {problem}" for server, problem in problems.items())
    return TransferError(f"cannot transfer leadership, since no voter is known to have this state: {reasons}")
