"""Decides whose state wins when the leader changes (G14, G15, G19)."""

import asyncio
import logging
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager, suppress
from math import inf

import msgspec

from pyraft_lite.core.configuration import Server
from pyraft_lite.core.effects import RoleChanged
from pyraft_lite.core.errors import NotLeaderError, RaftError, TransferError
from pyraft_lite.objects.machine.field_copies import UNSEEN, without_others
from pyraft_lite.objects.replica.checks.comparison import Comparison
from pyraft_lite.objects.replica.checks.peers import RETRY_INTERVAL, Peers, Question, Report
from pyraft_lite.objects.replica.checks.rewrites import Rewrites
from pyraft_lite.objects.replica.checks.rounds import WITHOUT_COMMAND, Rounds
from pyraft_lite.runtime import Raft, State

ANSWER_TIMEOUT = 1.0
"""Seconds that a new leader waits for a report on which its decision depends."""

STEP_DOWN_TIMEOUT = 2.0
"""Seconds that a leader holds commands while it waits for a successor with its state."""

MATCH_TIMEOUT = 0.5
"""The same once it has a successor that matches in all fields that their releases can compare."""

HANDOVER_TIME = 0.4
"""Seconds for which it holds them after its choice. A removal may wait much longer, for a new voter that catches up."""

logger = logging.getLogger("node")


class Leadership:
    """Holds calls until a new leader knows that its state wins, and while a leader steps down."""

    def __init__(self, raft: Raft, comparison: Comparison, peers: Peers, rounds: Rounds, rewrites: Rewrites):
        self._raft = raft
        self._comparison = comparison
        self._interruptions = comparison.machine.interruptions
        self._peers = peers
        self._rounds = rounds
        self._rewrites = rewrites
        self._thread = comparison.machine.state_thread
        self._confirmed = 0, comparison.machine.format  # A new cluster version may permit the first check.
        self._confirming: asyncio.Task[None] | None = None
        self._error: RaftError | None = None
        self._stepping_down = asyncio.Lock()
        raft.observe(self._role_changed)

    def _role_changed(self, change: RoleChanged) -> None:
        if change.state is State.LEADER:
            self._interruptions.led_terms.add(change.term)
            self.confirm()

    @property
    def is_confirmed(self) -> bool:
        """This node leads, and its state is the one that counts."""
        is_current = self._confirmed == (self._raft.term, self._comparison.machine.format)
        return is_current and self._raft.state is State.LEADER and not self._comparison.needs_repair

    @property
    def is_open(self) -> bool:
        """This node may propose commands."""
        return self.is_confirmed and not self._stepping_down.locked()

    @property
    def _is_checked(self) -> bool:
        return self._comparison.mode == "repair" and self._comparison.machine.format.can_repair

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
            if self._raft.state is not State.LEADER:
                raise NotLeaderError
            if not self.is_confirmed:
                await asyncio.wait([self.confirm()])
                if self._error is not None and self._error.had_no_effect:
                    raise self._error.with_traceback(None)
            async with self._stepping_down:
                pass

    async def admit_query(self) -> None:
        """Waits until this leader is confirmed. Queries must work on full disks, which accept no check."""
        while self._raft.state is State.LEADER and not self.is_confirmed:
            await asyncio.wait([self.confirm()], timeout=2 * ANSWER_TIMEOUT)
            if not self._comparison.needs_repair:
                return
            if isinstance(self._error, NotLeaderError):
                raise self._error.with_traceback(None)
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
        if not self._is_checked or comparison.has_just_matched(term - 1) or self._interruptions.refusal:
            await raft.read_index()  # Applies the entries of previous leaders, which may change both conditions.
        version = comparison.machine.format
        # After a transfer, the previous leader has just checked this node.
        if (self._is_checked and not comparison.has_just_matched(term - 1)) or comparison.needs_repair:
            # A leader that refuses calls comes here again and again, and must not fill its log.
            index = raft.applied_index if self._interruptions.refusal else await self._rounds.spot_check()
            if fields := await self._thread.run(next, comparison.look_again(is_spot=True), None):
                comparison.diverge(fields, index, WITHOUT_COMMAND)
            reports = await self._collect_reports(index)
            richer = [server for server in reports if self._is_richer(reports[server])]
            if raft.term != term or (richer and await self._yield_to(richer[0])):
                return
            await self._wait_turn(term)
            if comparison.difference is None and (fields := self._find_outvoted(index, reports)):
                is_rollout = any(each.release != comparison.release for each in reports.values())
                comparison.diverge(fields, index, "it was outvoted as the new leader", is_rollout=is_rollout)
            if comparison.needs_repair and not await self._prevail(reports, term):
                return
        await self._record_rewrite(term)  # With --state_checks=report, every leader keeps its state.
        self._confirmed = term, version

    async def _record_rewrite(self, term: int) -> None:
        """Tells the operator if the state that this leader keeps contradicts the log (G16)."""
        if contradiction := self._comparison.contradiction:
            await self._wait_turn(term)
            last_command = max([*self._comparison.machine.last_runs.values()])
            await self._rewrites.record(contradiction, last_command)
            await self._wait_turn(term)
            self._comparison.contradiction = ""

    async def _wait_turn(self, term: int) -> None:
        """Returns when this node may change its comparison as the leader of ``term``."""
        await self._thread.wait_turn()
        if self._raft.term != term:
            raise NotLeaderError

    async def _collect_reports(self, index: int) -> dict[Server, Report]:
        """Asks the other voters, until their reports decide whether this leader's state wins."""
        comparison, reports = self._comparison, {}
        differs, own = comparison.needs_repair, comparison.slice_at(index)
        timeout = STEP_DOWN_TIMEOUT if differs else ANSWER_TIMEOUT
        opponents = len(self._peers.voters)  # The nodes that may still agree against this one.
        has_ally = False
        needs_all = UNSEEN in without_others(comparison.machine.filled).values()  # Any one voter may have the data.
        async with self._peers.ask_all(self._peers.voters, Question(index), timeout, lambda *_: True) as answers:
            async for server, report in answers:
                if report is not None:
                    reports[server] = report
                counts = report is not None and self._counts(report)
                opposes = bool(report and counts and comparison.differing(own, report.slice))
                opponents -= not opposes
                has_ally |= counts and not opposes
                is_decided = counts if differs else has_ally and opponents < self._majority
                if (is_decided and not needs_all) or (report is not None and self._is_richer(report)):
                    break
        return reports

    def _is_richer(self, report: Report) -> bool:
        """Returns whether a node has data where this one has only a default that no client has seen."""
        return self._comparison.is_guarded(report) and not self._comparison.guards_against(report)

    def _counts(self, report: Report) -> bool:
        """Returns whether a node has a say about this leader's state."""
        return not report.differs and not self._comparison.guards_against(report)

    @property
    def _majority(self) -> int:
        return len(self._raft.configuration.voters) // 2 + 1

    def _find_outvoted(self, index: int, reports: dict[Server, Report]) -> list[str]:
        """Returns the fields in which other nodes outvote this one. Leaves only those nodes in ``reports``.

        That takes a majority. Against a node without an ally, one that still has the logged digests is enough, unless
        clients have seen this node's state since.
        """
        comparison, own = self._comparison, self._comparison.slice_at(index)
        counted = {server: report for server, report in reports.items() if self._counts(report)}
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

    async def _prevail(self, reports: dict[Server, Report], term: int) -> bool:
        """Transfers leadership to a node with a better state. If there is none, keeps this state, and returns True.

        Raises:
            NotLeaderError: This state must not be kept, since it may lack a part of an acknowledged command.
        """
        comparison, refusal = self._comparison, self._interruptions.refusal
        assert comparison.difference is not None
        better = [
            server
            for server, report in sorted(reports.items(), key=lambda each: len(each[1].wrong))
            if not report.is_outrun
            and (refusal or (report.wrong < comparison.wrong and not comparison.guards_against(report)))
        ]
        if better:
            await self._yield_to(better[0])
            return False
        if refusal:
            if comparison.difference.obstacle != refusal:
                comparison.difference.obstacle = refusal
                logger.error("%s", refusal)
            raise NotLeaderError(refusal)  # Clients retry, since a node that has finished the command may soon answer.
        # A different copy of a field overwrites no data, so it needs no majority.
        if len(reports) + 1 < self._majority and comparison.wrong != comparison.other_copies:
            return False
        for each in [*self._interruptions.found.values()]:
            await self._raft.apply(msgspec.msgpack.encode(each))
        await self._record_rewrite(term)
        await self._wait_turn(term)
        comparison.reset("kept, since this node leads and knows no better state; the other nodes adopt it")
        self._raft.supervise("storing the leader's state", self._store())
        return True

    async def _yield_to(self, server: Server) -> bool:
        """Returns whether the transfer has succeeded."""
        logger.warning("transferring leadership to %s, which has a better state", server.id)
        with suppress(TransferError):  # The core has logged it.
            await self._raft.leadership_transfer(server.id)
        return self._raft.state is not State.LEADER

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
            TransferError: Every successor that answers has diverged.
        """
        candidates = [each for each in self._peers.voters if successor in ("", each.id)]
        # Clients have seen nothing of an unconfirmed leader, and a stuck one cannot compute digests.
        if not (self._is_checked and candidates and self.is_confirmed) or self._thread.is_stuck:
            yield successor
            return
        with ExitStack() as hold:
            await self._stepping_down.acquire()
            hold.callback(self._stepping_down.release)
            successor = await self._choose(candidates) or successor
            hold.callback(asyncio.get_running_loop().call_later(HANDOVER_TIME, hold.close).cancel)
            yield successor

    async def _choose(self, candidates: list[Server]) -> str:
        """Returns the id of the candidate whose state is closest to this node's; "" if none answers in time."""
        reports: dict[Server, Report] = {}

        def note(server: Server, report: Report) -> bool:
            reports[server] = report
            return self._may_succeed(report)

        with suppress(TimeoutError, RaftError):  # For example a full disk. The next leader's own check remains.
            if self._raft.stop_requested_at == inf:  # A node that stops has no time for its backlog.
                await self._raft.read_index()
            async with asyncio.timeout(STEP_DOWN_TIMEOUT) as limit, self._rounds.lock:
                check = await self._rounds.spot_check()
                question = Question(await self._rounds.publish(check), is_urgent=True)
                async with self._peers.ask_all(candidates, question, STEP_DOWN_TIMEOUT, note) as answers:
                    async for server, report in answers:
                        if report is not None and not report.differs and report.matched >= check:
                            return server.id
                        if report is not None:
                            soon = asyncio.get_running_loop().time() + MATCH_TIMEOUT
                            limit.reschedule(min(limit.when() or inf, soon))
        if fit := [server for server in reports if self._may_succeed(reports[server])]:
            return fit[0].id
        if reports:
            reasons = ", ".join(f"{server.id} differs" for server in reports)
            raise TransferError(f"cannot transfer leadership, since no voter is known to have this state: {reasons}")
        logger.warning("stepping down, though no voter has compared its state with this node's in time")
        return ""

    def _may_succeed(self, report: Report) -> bool:
        return not report.differs or self._comparison.is_guarded(report)
