"""Compares the digests of this node with those in the log. None of this is part of the replicated state."""

import logging
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from textwrap import shorten

import msgspec

from grpc_lite import system
from pyraft_lite.core.entry import Entry
from pyraft_lite.objects.codec.state.digests import SECONDS_PER_COST, Round, Slice, compare
from pyraft_lite.objects.machine.field_copies import adopt, find_guarded, find_other_copies, find_owners, mark_seen
from pyraft_lite.objects.machine.machine import ObjectMachine
from pyraft_lite.objects.messages import Check, CheckEntry, Digests, Overrule
from pyraft_lite.objects.replica.checks.peers import Report
from pyraft_lite.objects.replica.checks.release import release_of
from pyraft_lite.runtime.guard import Difference

CURRENT = 32
"""A node always computes the checks among so many last entries of its log."""

LAGGING_SHARE, MAX_CREDIT = 0.1, 0.05
"""The part of its time that a node spends on older checks, and the seconds that it may save up. It skips the others."""

REPLAYED = 2000
"""A node that replays the log of a different release skips none of about so many last checks and digests (G16)."""

REST, MAX_REST = 50, 60.0
"""After a slice, a node starts no other for so many times its duration, but at most for so many seconds."""

INTERRUPTION = "(interruption)"
"""Stands among the wrong fields of a node for whatever an interrupted command has left."""

logger = logging.getLogger("node")


@dataclass(slots=True)
class Walk:
    """A round of checks on this node.

    Attributes:
        index, term: The entry at which it started.
        slices: The share and the digests of each check so far.
        skipped: The fields that are no longer compared, each with the reason.
        different: The fields that differ.
        is_waiting: The leader's digests of the last slice are not in the log yet.
    """

    index: int
    term: int
    round: Round
    slices: list[tuple[int, Slice]] = field(default_factory=list)
    skipped: dict[str, str] = field(default_factory=dict)
    different: set[str] = field(default_factory=set)
    is_waiting: bool = False


@dataclass(frozen=True, slots=True)
class _Latest:
    """The last check that this node has computed."""

    index: int
    term: int
    walk: Walk
    slice: Slice
    last_runs: dict[str, int]


class Comparison:
    """What a node knows about its state. The state thread changes it while it applies entries: see ``machine.py``.

    Args:
        mode: See ``NodeOptions.state_checks``.
        last_index: Returns the end of the log, as far as the node knows.

    Attributes:
        walk: The round in progress, if this node takes part.
        finished: The last round, unless this node has missed one since.
        compared, matched: The last check that this node has compared, and the last at which all fields were equal.
        wrong: The fields that have differed since the node was last known to be right.
        other_copies: Those among them of which the leader has a different copy: see ``filled.py``.
        difference: How this node differs; None if it does not, as far as it knows.
        contradiction: How the replay at startup has contradicted the logged digests, while the node differs; or "".
        logged_term: The term of the last digests that this node has compared.
        history: The latest differences, including the current one.
        entries: The number of entries of checks that this process has applied.
        rests_until: When this node may start its next slice.
    """

    def __init__(self, machine: ObjectMachine, mode: str, last_index: Callable[[], int]) -> None:
        self.machine = machine
        self._last_index = last_index
        self.mode = mode
        self.release = release_of(type(machine.state))
        self.history: deque[Difference] = deque(maxlen=20)
        self.count = self.logged_term = self.entries = 0
        self.difference: Difference | None = None
        self._observers: list[Callable[[], object]] = []
        self.checked_at = system.monotonic()
        self._credit = self.rests_until = 0.0
        self._logged_release = self.release
        self._first_entry = 0  # The index of the first of ``entries``.
        self.reset("")
        Round(machine.state)  # The first one may run the constructor, whose failure must not stop a running node.

    def observe(self, observer: Callable[[], object]) -> None:
        """Calls ``observer`` whenever a difference is found, on the thread that found it."""
        self._observers.append(observer)

    def reset(self, resolution: str, index: int = 0) -> None:
        """Forgets what was known about the state, which counts as correct at ``index``."""
        self.walk: Walk | None = None
        self.finished: Walk | None = None
        self.compared = self.matched = index
        self.machine.interruptions.clear()
        self._latest: _Latest | None = None
        self._equal_at: dict[str, int] = {}  # By field.
        self._origin = index
        self._logged: dict[str, int] = {}  # The latest digest of each whole field.
        self.resolve(resolution)

    def resolve(self, resolution: str) -> None:
        """Closes the current difference, if there is one."""
        self.wrong: set[str] = set()
        self.other_copies: set[str] = set()
        self.contradiction = ""
        if difference := self.difference:
            difference.resolution, difference.obstacle, self.difference = resolution, "", None
            logger.warning("the state of this node no longer differs: %s", resolution)

    @property
    def needs_repair(self) -> bool:
        """An interruption is repaired in every mode, since the nodes themselves have caused the difference."""
        is_possible = self.difference is not None and self.machine.format.can_repair
        return is_possible and (self.mode == "repair" or INTERRUPTION in self.wrong)

    @property
    def is_unchanged(self) -> bool:
        """No command has run since the last round started."""
        finished = self.finished
        return finished is not None and max(self.machine.last_runs.values(), default=0) < finished.index

    def has_just_matched(self, term: int) -> bool:
        """Returns whether this node has matched a spot check of this term, within a second and after all commands."""
        latest = self._latest
        if latest is None or latest.walk is self.walk or latest.walk is self.finished:
            return False
        is_current = latest.last_runs == self.machine.last_runs and system.monotonic() < self.checked_at + 1
        return is_current and (latest.term, latest.index) == (term, self.matched)

    def slice_at(self, index: int) -> Slice | None:
        """Returns this node's digests at the latest check, if that has this index."""
        latest = self._latest
        return latest.slice if latest and latest.index == index else None

    def differing(self, first: Slice | None, second: Slice | None) -> list[str]:
        """Returns the fields in which two slices are known to differ."""
        return compare(first, second, type(self.machine.state))[0] if first and second else []

    def guards_against(self, report: Report) -> bool:
        """Returns whether this node has a copy of a field that the other node's must not overwrite."""
        return bool(find_guarded(self.machine.filled, report.filled or {}, self._find_unequal(report, self.wrong)))

    def is_guarded(self, report: Report) -> bool:
        """The reverse of :meth:`guards_against`. The other node's release may lack this node's wrong fields."""
        return bool(find_guarded(report.filled or {}, self.machine.filled, self._find_unequal(report, set())))

    def _find_unequal(self, report: Report, known: set[str]) -> set[str]:
        """Returns the fields and classes in which a node differs from this one, if their copies can be weighed."""
        latest = self._latest
        if latest is None or report.filled is None or INTERRUPTION in self.wrong | report.wrong:
            return set()
        fields = known | report.wrong | {*self.differing(latest.slice, report.slice)}
        walks = filter(None, (latest.walk, self.walk, self.finished))
        return find_owners(fields, (each for walk in walks for _, each in walk.slices))

    def is_logged(self, found: Slice | None, fields: Sequence[str]) -> bool:
        """Returns whether these fields are still as the last digests in the log say."""
        return found is not None and all(found.parts[name].digest == self._logged.get(name) for name in fields)

    def look_again(self, *, is_spot: bool = False) -> Iterator[list[str]]:
        """Repeats the last round while no command runs, and yields the fields that have changed in each slice."""
        if (walk := self.finished) is None:
            return
        again = Round(walk.round.state, is_spot=is_spot)
        for share, before in walk.slices[: 1 if is_spot else None]:
            if self.finished is not walk or not self.is_unchanged or self.difference:
                return
            yield self.differing(self._advance(again, share), before)

    # -- entries ------------------------------------------------------------------------------------------------------

    def apply(self, entry: Entry, check: CheckEntry) -> None:
        """Applies an entry that compares the replicas."""
        self.entries += 1
        self._first_entry = self._first_entry or entry.index
        if isinstance(check, Overrule):
            self.machine.interruptions.overrule(check)
            self.note_interruption(check.index, check.command, "the leader")
        elif isinstance(check, Digests):
            self.machine.interruptions.note_digests(check.check)
            self._logged_release = check.release
            if check.release == self.release:
                is_member = entry.index <= self.machine.host.replays_to or self._last_index() - entry.index <= CURRENT
                mark_seen(self.machine.filled, check.filled or {}, entry.index, is_member=is_member)
            self._compare(entry, check)
        elif self.mode != "off":
            self._compute(entry, check)

    def _compute(self, entry: Entry, check: Check) -> None:
        now, state = system.monotonic(), self.machine.state
        self._credit, self.checked_at = min(self._credit + (now - self.checked_at) * LAGGING_SHARE, MAX_CREDIT), now
        walk = self.walk if check.round else Walk(entry.index, entry.term, Round(state, is_spot=check.round is None))
        is_old = self._last_index() - entry.index > CURRENT
        may_skip = is_old and not check.is_urgent and not self._may_show_rewrite(entry.index)
        if walk is None or check.round not in (None, 0, walk.index) or (may_skip and self._credit < 0):
            if check.round is not None:
                self.walk = self.finished = None
            return
        if check.round is not None:
            self.walk = walk
        spent = sum(walk.round.costs.values())
        found = self._advance(walk.round, check.share)
        walk.slices.append((check.share, found))
        walk.is_waiting = True
        estimate = (sum(walk.round.costs.values()) - spent) * SECONDS_PER_COST  # In the simulator, work takes no time.
        self._credit = max(self._credit, -MAX_CREDIT) - max(estimate, system.monotonic() - now)
        self._latest = _Latest(entry.index, entry.term, walk, found, {**self.machine.last_runs})

    def _may_show_rewrite(self, index: int) -> bool:
        """Returns whether a check is among the last ones in a replay of the commands of a different release."""
        end = min(self.machine.host.replays_to, self._last_index())
        if index > end or self._logged_release == self.release or self.contradiction or not self.machine.last_runs:
            return False
        density = self.entries / (index - self._first_entry + 1)
        return density * (end - index) <= REPLAYED

    def _advance(self, round: Round, share: int) -> Slice:
        """Computes a slice. Its cost does not bound its duration: for example, an integer of any size counts as one."""
        began, found = system.monotonic(), round.advance(share)
        self.rests_until = began + min(REST * (system.monotonic() - began), MAX_REST)
        return found

    def _compare(self, entry: Entry, logged: Digests) -> None:
        if self._latest is None or (self._latest.index, self._latest.term) != (logged.check, entry.term):
            return
        walk, own = self._latest.walk, self._latest.slice
        try:
            theirs = msgspec.msgpack.decode(logged.slice, type=Slice)
        except msgspec.DecodeError:  # From a later release, or from ``raftadmin apply_log``.
            return
        different, skipped = compare(own, theirs, type(walk.round.state))
        walk.is_waiting, self.compared = False, logged.check
        walk.skipped = skipped | walk.skipped
        if different := [name for name in different if name not in walk.skipped]:
            walk.different.update(different)
            self.other_copies |= (copied := find_other_copies(self.machine.filled, logged.filled, different, own))
            cause = "a node has filled in a default after an upgrade or a rollback" if copied else ""
            self.diverge(different, logged.check, cause, is_rollout=logged.release != self.release)
            if entry.index <= self.machine.host.replays_to:
                self._note_contradiction([name for name in different if name not in copied], self._latest.last_runs)
        elif not (walk.different or walk.skipped):
            self.matched = logged.check
        done = {name for name, part in theirs.parts.items() if part.is_last}
        self._logged |= {name: theirs.parts[name].digest for name in done}
        self.logged_term = entry.term
        self._equal_at |= dict.fromkeys(done - walk.skipped.keys() - walk.different, walk.index)
        if walk is self.walk and len(done) == len(theirs.parts):
            self.walk, self.finished = None, walk
            if walk.term == entry.term and logged.filled is not None:
                unequal = find_owners([*walk.different, *walk.skipped], (each for _, each in walk.slices))
                adopt(self.machine.filled, logged.filled, unequal)
            found = self.difference
            if found and all(self._equal_at.get(name, 0) > found.last for name in self.wrong) and not walk.different:
                self.resolve("equal again")

    def _note_contradiction(self, fields: Sequence[str], last_runs: dict[str, int]) -> None:
        """Notes that these fields differ in the replay, unless no finished command can be the cause."""
        if not fields or self.contradiction or INTERRUPTION in self.wrong:
            return
        equal_at = min(self._equal_at.get(name, self._origin) for name in fields)
        if commands := [name for name, index in last_runs.items() if index > equal_at]:
            self.contradiction = f"{_abridge(fields)} changed (commands: {_abridge(commands)})"

    def note_interruption(self, index: int, command: str, node: str = "this node") -> None:
        """Records that ``node`` has interrupted a command, so that the replicas may differ."""
        text = f"{node} has interrupted the command {command} at entry {index}"
        self.wrong.add(INTERRUPTION)
        self._record(Difference(system.unix_time(), (), index, index, (command,), text))

    def diverge(self, fields: Sequence[str], last: int, cause: str, *, is_rollout: bool = False) -> None:
        """Records that these fields differ at the entry ``last``."""
        runs = self._latest.last_runs if self._latest and self._latest.index == last else self.machine.last_runs
        first = min(self._equal_at.get(name, self._origin) for name in fields) + 1
        commands = sorted((name for name in runs if runs[name] >= first), key=runs.__getitem__, reverse=True)
        ran = f"commands: {', '.join(commands)}" if commands else "no commands: a query or a thread may have changed it"
        if first == 1 and not commands:
            ran = "no commands since this node's snapshot"
        cause = "the nodes ran different releases" if is_rollout else cause
        self.wrong.update(fields)
        subject = f"the field {fields[0]} differs" if len(fields) == 1 else f"the fields {', '.join(fields)} differ"
        text = f"{subject} after entries {min(first, last)} to {last} ({ran}){cause and '; '}{cause}"
        self._record(Difference(system.unix_time(), fields, min(first, last), last, commands, text, is_rollout))

    def _record(self, difference: Difference) -> None:
        if self.difference is None:
            self.difference = difference
            self.history.append(difference)
            self.count += 1
            logger.error("the state of this node has diverged: %s", difference.text)
        for observer in self._observers:
            observer()


def _abridge(names: Sequence[str]) -> str:
    """Lists a few names, since the status cuts off long texts."""
    return shorten(", ".join(names), 100, placeholder=" ...")
