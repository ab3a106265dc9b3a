"""R16: linearizable reads."""

from collections.abc import Callable
from dataclasses import replace

import pytest

from pyraft_lite.core import Settings, State
from pyraft_lite.core.configuration import Change, ChangeCommand
from pyraft_lite.core.effects import Apply, ReadReady, Send
from pyraft_lite.core.errors import LeadershipLostError, NotLeaderError
from pyraft_lite.core.events import ChangeMembership, ReadIndex
from pyraft_lite.core.messages import AppendEntriesRequest
from pyraft_lite.core.reads import ASK_ALL_AFTER_SECONDS, RACE_INTERVAL_SECONDS
from tests.core.driver import Node, candidate, follower, leader, new_leader, peer

LEASE = Settings(lease_reads=True)


def read(node: Node, token: str = "read", *, lease: bool = False) -> None:
    node.step(ReadIndex(token, lease))


def test_a_read_is_ready_at_the_commit_index_when_a_quorum_has_confirmed_leadership() -> None:
    node = leader()
    read(node)
    assert node.outcomes == {}
    node.answer(node.heartbeats("B")[0])
    assert node.outcomes == {"read": ReadReady("read", 2)}


def test_in_a_cluster_of_five_two_must_confirm() -> None:
    node = leader("ABCDE")
    read(node)
    node.answer(node.heartbeats("B")[0])
    assert node.outcomes == {}
    node.answer(node.heartbeats("C")[0])
    assert "read" in node.outcomes


def asked_by_a_read(node, token, after=0.0):
    return [each.to.id for each in node.step(ReadIndex(token), after=after) if isinstance(each, Send)]


@pytest.mark.parametrize(("voters", "order", "quorum"), [("ABC", "FCB", "C"), ("ABCDE", "EFBCD", "BE")])
def test_reads_ask_only_the_voters_that_were_fastest(voters, order, quorum):
    node = leader(voters, nonvoters="F")
    read(node)
    for name in order:
        node.answer_all(name)
    for token in range(3):
        assert asked_by_a_read(node, token) == [*quorum]
        assert token not in node.outcomes
        node.answer_all(*quorum)
        assert node.outcomes[token] == ReadReady(token, 2)


def test_a_dead_follower_delays_only_one_read():
    node = leader()
    read(node)
    node.answer_all("B", "C")
    assert asked_by_a_read(node, "late") == ["B"]
    assert node.deadline == pytest.approx(node.now + ASK_ALL_AFTER_SECONDS)
    node.tick_at_deadline()
    node.answer_all("C")
    assert "late" in node.outcomes
    for token in range(10):
        assert asked_by_a_read(node, token, after=RACE_INTERVAL_SECONDS / 3) == ["C"]
        node.answer_all("C")
        assert token in node.outcomes


def test_a_follower_that_has_become_faster_is_found():
    node = leader()
    read(node)
    node.answer_all("B", "C")
    assert asked_by_a_read(node, "race", after=RACE_INTERVAL_SECONDS) == ["B", "C"]
    node.answer_all("C")
    node.answer_all("B")
    assert asked_by_a_read(node, "next") == ["C"]


def test_on_long_links_each_read_asks_all_so_that_a_lost_packet_costs_nothing():
    node = leader()
    for token in range(3):
        assert asked_by_a_read(node, token) == ["B", "C"]
        node.tick(after=2 * ASK_ALL_AFTER_SECONDS)
        node.answer_all("B", "C")


def test_nonvoters_confirm_nothing() -> None:
    node = leader("ABC", nonvoters="D")
    read(node)
    node.answer(node.heartbeats("D")[0])
    assert node.outcomes == {}


def test_an_only_voter_reads_at_once() -> None:
    node = leader("A", nonvoters="B")
    read(node)
    assert node.outcomes == {"read": ReadReady("read", 2)}


def test_a_read_does_not_wait_for_voters_that_are_removed_meanwhile() -> None:
    node = leader("AB")
    read(node)
    node.step(ChangeMembership("remove", Change(ChangeCommand.REMOVE_SERVER, "B")))
    assert node.outcomes == {}
    node.durable()
    assert "read" in node.outcomes


def test_a_response_to_an_earlier_request_does_not_confirm_a_read() -> None:
    node = leader()
    node.tick(after=0.2)
    earlier = [node.heartbeats(to)[0] for to in "BC"]
    read(node)
    for send in earlier:
        node.answer(send)
    assert node.outcomes == {}
    node.answer(node.heartbeats("B")[0])
    assert "read" in node.outcomes


def test_an_answered_append_confirms_as_a_heartbeat_does() -> None:
    node = leader()
    node.tick(after=0.2)
    read(node)
    node.propose("x")
    node.answer(node.appends("B")[0][0])
    assert node.outcomes["read"] == ReadReady("read", 2)


def test_reads_during_a_round_share_the_next_one() -> None:
    node = leader()
    read(node, "first")
    for token in ("second", "third"):
        read(node, token)
    assert len(node.heartbeats("B")) == 1
    node.answer(node.heartbeats("B")[0])
    assert set(node.outcomes) == {"first"}
    assert len(node.heartbeats("B")) == 1
    node.answer(node.heartbeats("B")[0])
    assert set(node.outcomes) == {"first", "second", "third"}


def test_a_round_that_fails_is_repeated() -> None:
    node = leader()
    read(node)
    for to in "BC":
        node.fail(node.heartbeats(to)[0])
    assert node.outcomes == {}
    node.tick_at_deadline()
    node.answer(node.heartbeats("C")[0])
    assert "read" in node.outcomes


@pytest.mark.parametrize("lease", [False, True])
def test_before_the_no_op_is_committed_a_read_waits_for_it(lease: bool) -> None:
    node = new_leader(settings=LEASE)
    read(node, lease=lease)
    node.answer_all("B")
    if not lease:
        read(node, "late")
    assert node.outcomes["read"] == ReadReady("read", 2), "an earlier leader may have acknowledged up to there"
    assert Apply(2) not in node.effects


def test_reads_fail_when_leadership_is_lost() -> None:
    node = leader()
    read(node)
    node.receive(AppendEntriesRequest(9, peer("B")))
    assert isinstance(node.failure("read"), LeadershipLostError)


@pytest.mark.parametrize("make", [follower, candidate])
@pytest.mark.parametrize("lease", [False, True])
def test_only_a_leader_serves_linearizable_reads(make: Callable[[], Node], lease: bool) -> None:
    node = make()
    read(node, lease=lease)
    assert isinstance(node.failure("read"), NotLeaderError)


# -- on the strength of the lease ------------------------------------------------------------------------------------


def test_with_the_lease_a_read_is_ready_at_once() -> None:
    node = leader(settings=LEASE)
    read(node, lease=True)
    assert node.outcomes == {"read": ReadReady("read", 2)}
    assert node.unanswered == {}


def test_votes_give_no_lease() -> None:
    """A voter that has not heard from us as leader may vote for another candidate."""
    node = new_leader(settings=LEASE)
    read(node, lease=True)
    assert node.outcomes == {}


@pytest.mark.parametrize(
    ("settings", "lease"),
    [(LEASE, 0.45), (replace(LEASE, clock_drift=0.5), 0.25), (Settings(lease_reads=True, heartbeat_timeout=0.2), 0.18)],
)
def test_the_lease_allows_for_clock_drift(settings: Settings, lease: float) -> None:
    node = leader(settings=settings)
    node.now += lease - 0.01
    read(node, "within", lease=True)
    node.now += 0.02
    read(node, "after", lease=True)
    assert set(node.outcomes) == {"within"}
    assert node.core.state is State.LEADER


def test_after_the_lease_a_read_asks_the_others() -> None:
    node = leader(settings=LEASE)
    node.now += 0.46
    read(node, lease=True)
    node.answer(node.heartbeats("B")[0])
    assert "read" in node.outcomes


def test_without_the_setting_the_lease_is_not_trusted() -> None:
    node = leader()
    read(node, lease=True)
    assert node.outcomes == {}


def test_a_read_that_does_not_ask_for_the_lease_is_confirmed_by_a_quorum() -> None:
    node = leader(settings=LEASE)
    read(node)
    assert node.outcomes == {}


def test_an_only_voters_lease_never_ends() -> None:
    node = leader("A", settings=LEASE)
    node.now += 100
    read(node, lease=True)
    assert "read" in node.outcomes
