"""Members that return at new addresses, and copies of their directories (R27)."""

from dataclasses import replace
from itertools import permutations

import pytest

from pyraft_lite.core import State
from pyraft_lite.core.configuration import ChangeCommand
from pyraft_lite.core.messages import IntroduceRequest, RequestVoteRequest
from tests.core.driver import Node, log_of, with_disk, with_disks
from tests.sim.mutants import moves
from tests.support.sim.steering import SETTINGS, Cluster

TRACES = []


def trace(bug):
    def add(function):
        TRACES.append((function, bug))
        return function

    return add


def move(cluster, *nodes, swap=False):
    cluster.simulation._injector.move(nodes, swap=swap)


def is_recorded(cluster, *nodes):
    leader = cluster.leader
    is_committed = leader and leader.core.configurations.latest_index <= leader.core.commit_index
    return is_committed and all(cluster.member(node).address == node.address for node in nodes)


def between(one, other):
    return list(permutations((one.address, other.address)))


def full_copy(cluster, node):
    """Returns a copy that the simulation treats as a node, so that it may act without violating an invariant."""
    copy = node.copy()
    cluster.nodes.append(copy)
    return copy


@trace(moves.addresses_are_recorded_one_at_a_time)
def all_nodes_rotate_their_addresses(seed):
    cluster = Cluster(seed)
    cluster.wait_for_leader()
    move(cluster, *cluster.nodes, swap=True)
    cluster.start(*cluster.nodes)
    cluster.must_accept_writes()
    cluster.must("the addresses are recorded", lambda: is_recorded(cluster, *cluster.nodes))
    cluster.end()


@trace(moves.a_member_is_followed_while_it_still_answers)
def a_copy_cannot_reach_its_original(seed):
    """Another member is down, so the leader searches, and finds the disk twice."""
    cluster = Cluster(seed)
    leader, original, down = cluster.wait_for_leader()
    copy = full_copy(cluster, original)
    cluster.simulation.network.cut.update(between(copy, original))
    cluster.stop(down)
    cluster.start(copy)
    cluster.must_not("the leader follows the copy", lambda: copy.core.leader)
    assert cluster.leader is leader


@trace(moves.a_copy_takes_part_during_its_check)
@trace(moves.one_lost_message_makes_a_copy_a_member)
def a_copy_starts_while_its_original_restarts(seed):
    cluster = Cluster(seed)
    _, original, _ = cluster.wait_for_leader()
    copy = original.copy()
    cluster.stop(original)
    cluster.start(copy)
    cluster.must_not("the copy takes part", lambda: not copy.core.locator.is_checking, seconds=0.7)
    cluster.start(original)
    cluster.must("the copy stops", lambda: copy.core.state is State.SHUTDOWN)
    cluster.end()


def move_and_leave_behind(cluster, moved):
    """Moves a node. Returns its old machine, which is down and still has the directory."""
    cluster.stop(moved)
    old, network = full_copy(cluster, moved), cluster.simulation.network
    del network.nodes[old.address]
    old.address, old.first_start = moved.address, None
    move(cluster, moved)
    network.nodes[old.address] = old
    cluster.start(moved)
    cluster.must("the address is recorded", lambda: is_recorded(cluster, moved))
    return old


@trace(moves.a_node_trusts_its_own_configuration)
def the_old_machine_returns_after_a_move(seed):
    cluster = Cluster(seed)
    _, moved, _ = cluster.wait_for_leader()
    old = move_and_leave_behind(cluster, moved)
    cluster.start(old)
    cluster.must("the old directory stops", lambda: old.core.state is State.SHUTDOWN)
    assert moved.core.leader


@trace(moves.only_a_moved_node_checks_itself)
def the_old_machine_meets_a_node_that_missed_the_move(seed):
    """Together they would be a majority. The moved node answers, but cannot be elected."""
    cluster = Cluster(seed)
    leader, moved, lagging = cluster.wait_for_leader()
    cluster.stop(lagging)
    old = move_and_leave_behind(cluster, moved)
    cluster.must_accept_writes()
    cluster.stop(leader, moved)
    cluster.simulation.network.cut.update(between(moved, lagging))
    old.list_all()
    cluster.start(moved, lagging, old)
    cluster.must_not("a node that lacks writes leads", lambda: cluster.leader)
    assert old.core.state is State.SHUTDOWN


@trace(moves.former_addresses_are_searched)
def an_old_machine_returns_after_all_have_moved(seed):
    """It reaches no node, so it cannot stop. A follower that later loses its leader must not find it."""
    cluster = Cluster(seed)
    first, *_ = members = cluster.wait_for_leader()
    cluster.stop(*members)
    old, network = first.copy(), cluster.simulation.network
    del network.nodes[old.address]
    old.address, old.first_start = first.address, None
    move(cluster, *members)
    cluster.start(*members)
    cluster.must("the addresses are recorded", lambda: is_recorded(cluster, *members))
    cluster.sleep(0.3)
    survivor = next(node for node in members if node not in (first, cluster.leader))
    cluster.stop(*(node for node in members if node is not survivor))
    network.nodes[old.address] = old
    cluster.nodes.append(old)
    cluster.start(old)
    cluster.must_not("the old directory is part of a quorum", lambda: cluster.leader)


def behind_a_proxy(cluster, node):
    """Restarts a member with an address of its own. Its recorded address still leads to it, and is returned."""
    recorded = node.address
    move(cluster, node)
    cluster.simulation.network.nodes[recorded] = node
    cluster.start(node)
    return recorded


@trace(moves.a_leader_trusts_its_own_searches)
def a_leader_runs_behind_a_nat(seed):
    cluster = Cluster(seed)
    _, hidden, _ = cluster.wait_for_leader()
    public = behind_a_proxy(cluster, hidden)
    unreachable = [(node.address, hidden.address) for node in cluster.nodes if node is not hidden]
    network, send = cluster.simulation.network, cluster.simulation.network.send

    def translate(sender, rpc_id, to, *request):
        is_lost = (sender.address, to.address) in (*unreachable, (hidden.address, public))
        send(sender, rpc_id, replace(to, address="nowhere") if is_lost else to, *request)

    network.send = translate
    cluster.sleep(10)
    cluster.transfer_leadership(hidden)
    assert cluster.leader is hidden
    cluster.must_not("the private address is recorded", lambda: cluster.member(hidden, hidden).address != public)


@trace(moves.a_proxy_that_is_down_counts_as_a_move)
def a_proxy_restarts(seed):
    cluster = Cluster(seed)
    leader, hidden, _ = cluster.wait_for_leader()
    proxy = behind_a_proxy(cluster, hidden)
    cluster.sleep(3)
    del cluster.simulation.network.nodes[proxy]
    cluster.must_not("the address is replaced", lambda: cluster.member(hidden, leader).address != proxy)


@trace(moves.a_member_is_followed_by_its_id)
def a_node_moves_without_its_disk(seed):
    cluster = Cluster(seed)
    leader, moved, _ = cluster.wait_for_leader()
    move(cluster, moved)
    leader.step(moved.first_start)  # The leader gets the new list, too.
    cluster.lose_disk(moved)
    cluster.must_not("the leader sends it entries", moved.disk.last_index)
    assert cluster.has_logged(moved, "cannot join the cluster")


def restart_at(cluster, node, address):
    cluster.stop(node)
    by_address = cluster.simulation.network.nodes
    del by_address[node.address]
    node.address, by_address[address] = address, node
    cluster.start(node)


@trace(moves.a_replaced_disk_is_still_followed)
def a_member_returns_empty_from_a_borrowed_address(seed):
    cluster = Cluster(seed, voters=5, listed=5)
    cluster.wait(lambda: all(map(cluster.has_vote, cluster.nodes)))
    leader, borrower, absent, *_ = cluster.wait_for_leader()
    home = borrower.address
    cluster.stop(absent)
    restart_at(cluster, borrower, absent.address)
    cluster.wait(lambda: cluster.has_logged(leader, "member has moved"))
    cluster.stop(borrower)
    borrower.disk.wipe()
    restart_at(cluster, borrower, home)
    cluster.must("the new disk gets the vote", lambda: cluster.has_vote(borrower))
    assert cluster.leader is leader


@pytest.mark.parametrize("trace", dict(TRACES), ids=lambda trace: trace.__name__)
def test_the_rule_holds(trace):
    trace(0)


@pytest.mark.parametrize(("trace", "bug"), TRACES, ids=[bug.name for _, bug in TRACES])
def test_the_trace_reveals_the_bug(trace, bug):
    with bug.put_back():
        assert bug.is_shown_by(0, trace)


def test_two_copies_at_new_addresses_do_not_both_run():
    cluster = Cluster(0)
    _, original, _ = cluster.wait_for_leader()
    move(cluster, original)
    copy = original.copy()
    cluster.start(original, copy)
    cluster.must("the copy stops", lambda: copy.core.state is State.SHUTDOWN)
    cluster.end()


def test_a_slow_search_does_not_undo_a_move():
    cluster = Cluster(0, voters=5, listed=5)
    cluster.wait(lambda: all(map(cluster.has_vote, cluster.nodes)))
    leader, moved, silent, *_ = cluster.wait_for_leader()
    cluster.cut(silent)
    cluster.wait(lambda: [*leader.core.locator.asked.values()] == [silent.address])
    network, old = cluster.simulation.network, moved.address
    restart_at(cluster, moved, network.new_address())
    network.nodes[old] = moved  # The old address is forwarded, so the leader could record it again.
    cluster.change(ChangeCommand.ADD_VOTER, moved)
    cluster.wait(lambda: is_recorded(cluster, moved))
    assert leader.core.locator.asked
    cluster.must_not("the old address is recorded", lambda: cluster.member(moved).address == old)


def test_an_old_directory_asks_three_times_at_an_address_that_it_has_only_heard_of():
    cluster = Cluster(0)
    _, moved, _ = cluster.wait_for_leader()
    old = move_and_leave_behind(cluster, moved)
    cluster.sleep(2)
    cluster.start(old)
    cluster.sleep(0.45)
    cluster.stop(moved)
    cluster.sleep(0.7)  # The member misses the first two requests.
    cluster.start(moved)
    cluster.wait(lambda: old.core.state is State.SHUTDOWN or not old.core.locator.is_checking)
    assert old.core.state is State.SHUTDOWN


def record_proxy(cluster, node, address):
    """Forwards an address to a member, and records it in place of the member's own."""
    cluster.simulation.network.nodes[address] = node
    own, node.address = node.address, address
    cluster.change(ChangeCommand.ADD_VOTER, node)
    node.address = own
    cluster.wait(lambda: cluster.member(node).address == address)


def test_a_leader_keeps_its_former_address_once_that_is_forwarded_and_recorded():
    cluster = Cluster(0)
    _, moved, _ = cluster.wait_for_leader()
    former = moved.address
    move(cluster, moved)
    cluster.start(moved)
    cluster.wait(lambda: is_recorded(cluster, moved))
    cluster.sleep(1)
    cluster.transfer_leadership(moved)
    cluster.sleep(2)
    assert cluster.leader is moved
    record_proxy(cluster, moved, former)
    cluster.must_not("the address is replaced", lambda: cluster.member(moved).address != former)


def test_a_proxy_that_is_recorded_during_a_slow_search_is_recognized():
    fast = replace(SETTINGS, heartbeat_timeout=0.3, election_timeout=0.3, leader_lease_timeout=0.3)
    cluster = Cluster(0, voters=5, listed=5, settings=fast)
    cluster.wait(lambda: all(map(cluster.has_vote, cluster.nodes)))
    leader, hidden, silent, *_ = cluster.wait_for_leader()
    cluster.sleep(2)
    cluster.cut(silent)
    cluster.wait(lambda: [*leader.core.locator.asked.values()] == [silent.address])
    cluster.reconnect(silent)
    record_proxy(cluster, hidden, "proxy")
    cluster.sleep(3)
    del cluster.simulation.network.nodes["proxy"]
    cluster.must_not("the address is replaced", lambda: cluster.member(hidden).address != "proxy")


def test_a_nonvoter_without_a_leader_searches_for_the_members():
    """All voters may have moved. Unlike a voter, it starts no election that would find them."""
    node = Node(log=log_of(with_disks("BC")), disk_id="A")
    node.tick_at_deadline()
    assert {send.to.address for send, _ in node.sent(IntroduceRequest)} == {"b:1", "c:1"}


def test_a_node_that_checks_for_a_copy_answers_each_request_with_an_error():
    node = Node(log=log_of(with_disks("ABC")), disk_id="A")
    assert "checking whether it is a copy" in node.refusal(RequestVoteRequest(2, with_disk("B"), 1, 1))
