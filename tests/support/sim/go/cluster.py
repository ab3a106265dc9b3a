"""The profile ``go``: clusters of our nodes and Go nodes.

hashicorp/raft has faults of its own, which no peer can prevent. The scenarios keep them out of the runs, so that each
violation is ours. They also avoid the limits of mixed clusters. ``raft.py`` has the numbered rules.

- A Go leader sends uncommitted entries from below its snapshot (rule 20). They are compacted when that node is elected.
- A Go leader sends a Go follower the same snapshot forever, or lets it commit a conflicting tail after a gap (rules 2,
  3, 5 and 19). In clusters with several Go nodes, every log stays whole: no node compacts it or receives a snapshot.
- A late or duplicate snapshot rolls back the state of a Go node (rule 8). A snapshot arrives only once, and only while
  its call is open.
- An empty Go node breaks the promises of the member that it replaces. The replacement waits until all other nodes have
  that member's entries and term.
- A quorum needs a Go follower that waits for a later snapshot. With compaction, our nodes form a quorum. The last phase
  keeps writing until the leader's log has passed that follower's end.
- A quorum needs an empty node of ours that a Go leader has added as a voter, but such a node does not vote (R2). Until
  it has entries, the clients do not ask a Go leader to demote or remove a voter.
- Go nodes lack leases for reads, disk ids and a reserve of disk space. There are no lease reads, moves, copies, or full
  or lost disks.
"""

from dataclasses import replace
from random import Random
from typing import NamedTuple

from pyraft_lite.core import HardState, Settings, State, events
from pyraft_lite.core.configuration import Change, ChangeCommand
from pyraft_lite.sim import Profile, Simulation, Violation
from pyraft_lite.sim.clients import Clients
from pyraft_lite.sim.faults import Kind
from pyraft_lite.sim.network import RPC_TIMEOUT
from pyraft_lite.sim.simulation import FIRST_REQUEST
from tests.support.sim.go import checks
from tests.support.sim.go.faults import GoInjector
from tests.support.sim.go.host import MixedHost

OMITTED_FAULTS = {Kind.FULL_DISK, Kind.LOST_DISK, Kind.UNMOUNTED_DISK, Kind.MOVE, Kind.COPY}
"""Go nodes lack the mechanisms with which ours survive these."""

FAULTS = {kind: kind.weight for kind in Kind if kind.weight and kind not in OMITTED_FAULTS} | {Kind.NEW_SERVER: 6}

WHOLE_LOG = 10**6
"""A number of trailing entries with which a node never compacts its log."""

ELECTION_TIME = 40.0
"""Seconds in which a bare quorum must elect a leader."""


class Scenario(NamedTuple):
    """Attributes:
    voters: The possible numbers of voters at the start.
    compacts: Nodes compact their logs. There is then at most one Go node, and ours form a quorum without it.
    changes: The rate of membership changes. Without them, the run also checks that a bare quorum elects a leader.
    interrupted_elections: The probability that a node is cut off when it requests votes, or wins.
    """

    name: str
    voters: tuple[int, ...]
    compacts: bool
    changes: float
    interrupted_elections: float


SCENARIOS = {
    Scenario("compaction", (3, 3, 4, 5), compacts=True, changes=0.4, interrupted_elections=0.05): 3,
    Scenario("many Go nodes", (3, 3, 4, 5), compacts=False, changes=0.8, interrupted_elections=0.05): 1,
    Scenario("elections", (2, 3, 3, 3), compacts=False, changes=0.0, interrupted_elections=0.6): 2,
}
"""Each scenario with its relative frequency."""


class GoCluster(Simulation):
    """Attributes:
    story: The scenario and the aimed faults, as lines.
    """

    _new_node = MixedHost

    def __init__(self, seed, *, only=None, observer=None):
        self._random = random = Random(f"{seed} go")
        (self.scenario,) = random.choices([*SCENARIOS], [*SCENARIOS.values()])
        super().__init__(seed, self._draw_profile(), only=only, observer=self._observe)
        self._show, self.is_repaired = observer, False
        self._invariants = [invariant(self) for invariant in checks.INVARIANTS]
        self._checks = checks.TermNeedsPreVote(), checks.SnapshotLoop(), checks.NeedlessSnapshot()
        self.clients, self._injector = GoClients(self), GoInjector(self)
        self._injector.counts[f"scenario: {self.scenario.name}"] += 1
        for node in self.nodes:
            node.settings = self._draw_settings()
        for node in self.nodes[: self.profile.earlier]:
            node.install_go()
            node.disk.hard_state, node.disk.stored[1] = HardState(1), self.committed[1]
        for node in self.nodes[self.profile.voters :]:
            if self.has_room_for_go and random.random() < 0.3:
                node.install_go()
        if not self.profile.earlier:
            self._injector.replace_later(random.uniform(1, 3), random.choice(self.nodes[:3]))
        go_nodes = ", ".join(node.name for node in self.nodes if node.is_go)
        self.story = [f"scenario: {self.scenario.name}, {self.profile.voters} voters, Go nodes: {go_nodes or 'none'}"]

    def _draw_profile(self):
        choice, scenario = self._random.choice, self.scenario
        voters = choice(scenario.voters)
        go_voters = 1 if scenario.compacts else self._random.randrange(1, voters)
        return Profile(
            voters=voters,
            spares=1 if scenario.changes else 0,
            settings=Settings(max_append_entries=choice([1, 2, 4, 64]), commit_timeout=0.1),
            duration=20.0,
            loss=choice([0.0, 0.0, 0.02]),
            duplication=choice([0.0, 0.05]),
            delay=choice([0.002, 0.01]),
            faults=choice([0.1, 0.5, 1.0]),
            kinds=FAULTS,
            requests=choice([2.0, 8.0]),
            transfers=choice([0.1, 0.6]),
            changes=choice([0.0, scenario.changes]),
            snapshots=choice([0.5, 3.0]),
            fewest_voters=3,
            earlier=0 if voters > 2 and self._random.random() < 0.3 else go_voters,
        )

    def _draw_settings(self):
        """Returns the settings of one node. Timeouts and trailing entries differ between the nodes."""
        timeout = self._random.choice([0.3, 0.5, 1.0])
        return replace(
            self.profile.settings,
            heartbeat_timeout=timeout,
            election_timeout=timeout,
            leader_lease_timeout=timeout,
            trailing_logs=self._random.choice([0, 1, 5, 30, WHOLE_LOG]) if self.scenario.compacts else WHOLE_LOG,
        )

    @property
    def has_room_for_go(self):
        return sum(node.is_go for node in self.nodes) < (1 if self.scenario.compacts else self.profile.voters - 1)

    @property
    def may_have_empty_node(self):
        """Whether a node is empty, or an empty Go node may still replace one."""
        return self.has_room_for_go or not all(node.disk.last_index() for node in self.nodes)

    @property
    def leader(self):
        """The leader of the latest term, if it runs."""
        leaders = [node for node in self.nodes if node.is_running and node.core.state is State.LEADER]
        return max(leaders, key=lambda node: node.core.term, default=None)

    def _observe(self, step):
        if self._show:
            self._show(step)
        for check in self._checks:
            check.on_step(step)
        if not self.is_repaired:
            self._injector.aim_at(step)

    def on_elected(self, node, term):
        super().on_elected(node, term)
        if node.is_go:  # It would send the uncommitted entries below its snapshot (rule 20), so they are compacted.
            log = node.core.log
            stale = [at for at, entry in log.stored.items() if at <= log.snapshot_index and entry != self.committed[at]]
            log.delete(1, max(stale, default=0))

    def _run(self):
        for node in self.nodes:
            node.start()
        self._injector.schedule(self.plan)
        self.clock.call_at(FIRST_REQUEST, self.clients.run, self.profile.duration)
        if self.scenario.changes:
            self.clock.run_until(self.profile.duration)
            self._repair()
        else:
            self._check_bare_quorum()
        for node in self.nodes:
            node.release()
        leader = self._settle()
        for invariant in self._invariants:
            invariant.on_end(leader)

    def _repair(self):
        self.is_repaired = True
        self._injector.repair()

    def _check_bare_quorum(self):
        """Stops all nodes, and lets only a quorum return, which must elect a leader (R2).

        If possible, that happens while the node with the best log is behind in its term, and must learn the later one.
        """
        quorum = self._random.sample(self.nodes, len(self.nodes) // 2 + 1)
        lag = self._random.choice([1, 2, 2])
        while self.clock.run_next(self.profile.duration):
            best = max(quorum, key=lambda node: node.log_end)
            if any(node.log_end < best.log_end and node.core.term >= best.core.term + lag for node in quorum):
                break
        names = ", ".join(node.name for node in quorum)
        self.story.append(f"at {self.clock.now:.3f} s: all nodes stop, and only {names} return")
        for node in self.nodes:
            node.hold()
        self._repair()
        self.clock.run_until(self.clock.now + RPC_TIMEOUT)
        for node in quorum:
            node.release()
        deadline = self.clock.now + ELECTION_TIME
        while self.leader is None:
            if not self.clock.run_next(deadline):
                raise Violation("Liveness", f"{names} are a quorum, but elect no leader")

    def _find_problem(self, leader, has_written):
        """Keeps writing, since a Go follower may wait for a snapshot beyond the end of its log (R15)."""
        problem = super()._find_problem(leader, has_written)
        if problem:
            end = max((node.log_end[1] for node in self.nodes if node.is_go), default=0)
            self.clients.write_barriers(leader, end + 1 - leader.core.log.last_index)
        return problem


class GoClients(Clients):
    def run(self, until):
        if not self._simulation.is_repaired:
            super().run(until)

    def upgrade_waiting_nodes(self, leader):
        """In these scenarios, the other voters are a quorum, so the leader must need no help."""

    def write_barriers(self, node, count):
        for _ in range(count):
            self.write_barrier(node)

    def _change_membership(self, node):
        """Makes each change conditional on the configuration, so that concurrent ones cannot leave too few voters."""
        configurations, server = node.core.configurations, self._random.choice(self._simulation.nodes)
        commands = [ChangeCommand.ADD_VOTER, ChangeCommand.ADD_NONVOTER]
        voters = [each for each in self._simulation.nodes if configurations.latest.is_voter(each.name)]
        lacks_a_vote = node.is_go and any(not each.is_go and not each.log_end[1] for each in voters)
        if len(voters) > self._simulation.profile.fewest_voters and not lacks_a_vote:
            commands += [ChangeCommand.DEMOTE_VOTER, ChangeCommand.REMOVE_SERVER]
        command = self._random.choice(commands)
        address, disk_id = (server.address, server.core.me.disk_id) if command in commands[:2] else ("", "")
        change = Change(command, server.name, address, configurations.latest_index, disk_id=disk_id)
        node.step(events.ChangeMembership(self._simulation.oracle.begin(node), change))
