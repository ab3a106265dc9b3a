"""The status of a cluster, and what it advises."""

import asyncio
import re
import runpy
import shutil
import socket
import sys
import time
from collections.abc import Iterator

import pytest
from google.protobuf import json_format

from grpc_lite import addresses
from grpc_lite.client.channel import Channel
from grpc_lite.messages import EOF
from pyraft_lite.admin.status_table import row
from pyraft_lite.core.configuration import Configuration, Server, Suffrage
from pyraft_lite.core.messages import Peer
from pyraft_lite.node.services import cluster_status
from pyraft_lite.node.services.cluster_status import StatusService
from pyraft_lite.pb.private.raft_status_pb2 import (
    ClusterResponse,
    Member,
    Members,
    NodeRequest,
    NodeResponse,
    WatchMembersRequest,
)
from pyraft_lite.pb.private.raft_status_pb2_grpc import RaftStatusStub, add_RaftStatusServicer_to_server
from pyraft_lite.runtime.reports.values import State
from pyraft_lite.status.links import find_witness
from pyraft_lite.status.phrases import RUNBOOKS
from pyraft_lite.status.verdict import LONGEST_SILENCE
from pyraft_lite.transport.grpc_transport import GrpcTransport
from tests.e2e.harness import FLAGS, Cluster
from tests.node.scripted_raft import ScriptedRaft
from tests.support.engines import chosen_engine
from tests.transport.peers import listening


class CountingNode(StatusService):
    """A leader that counts the queries."""

    queries = 0

    def node(self) -> NodeResponse:
        self.queries += 1
        return NodeResponse(role="Leader", cluster_id="another")


async def test_a_new_node_says_what_it_waits_for():
    answer = await StatusService(ScriptedRaft(waits_for="waiting for b:1"), None, None).cluster()
    assert answer.verdict == "no cluster: this node has no data; waiting for b:1"


async def test_another_node_at_a_members_address_is_named():
    class Other(StatusService):
        def node(self) -> NodeResponse:
            return NodeResponse(role="Follower", id="c")

    server = chosen_engine()
    add_RaftStatusServicer_to_server(Other(ScriptedRaft(), None, None), server)
    async with listening(server) as address:
        raft = ScriptedRaft(configuration=Configuration((Server("b", address),)))
        answer = await StatusService(raft, None, None).cluster()
    assert "b is not at its address, where c answers" in answer.verdict


async def test_simultaneous_requests_share_one_query():
    node, server = CountingNode(ScriptedRaft(), None, None), chosen_engine()
    add_RaftStatusServicer_to_server(node, server)
    async with listening(server) as address:
        raft = ScriptedRaft(configuration=Configuration((Server("b", address),)))
        status = StatusService(raft, None, None)
        answers = await asyncio.gather(*(status.cluster() for _ in range(100)))
        await status.cluster()
    assert {answer.verdict for answer in answers} == {"healthy, tolerates no failures: add voters"}
    assert node.queries == 2


class Follower(StatusService):
    def node(self) -> NodeResponse:
        return NodeResponse(role="Follower")


@pytest.mark.parametrize(("term", "grows", "is_ahead"), [(1, False, True), (1, True, False), (2, False, False)])
async def test_a_later_answer_does_not_put_a_member_ahead_of_its_leader(term, grows, is_ahead):
    class Late(StatusService):
        def node(self) -> NodeResponse:
            raft.last_index += grows
            return NodeResponse(role="Follower", term=term, commit_index=6)

    server = chosen_engine()
    add_RaftStatusServicer_to_server(Late(ScriptedRaft(), None, None), server)
    async with listening(server) as address:
        raft = ScriptedRaft(configuration=Configuration((Server("b", address),)), last_index=5)
        [member] = (await StatusService(raft, None, None).cluster()).members
    assert member.node.leader_lacks_entries == is_ahead


class LeaderOfTwo(StatusService):
    """A leader that has just heard from b."""

    def node(self) -> NodeResponse:
        return NodeResponse(role="Leader", commit_index=20_000, applied_index=20_000, silences={"b": 0.1})


@pytest.fixture
def silent() -> Iterator[str]:
    """The address of a server that accepts connections, and never answers."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield f"127.0.0.1:{listener.getsockname()[1]}"


async def test_a_member_that_answers_the_leader_is_healthy(silent):
    members = Configuration((Server("a", "127.0.0.1:1"), Server("b", silent)))
    answer = await LeaderOfTwo(ScriptedRaft(configuration=members), None, None).cluster()
    assert answer.verdict == "healthy, tolerates no failures: add voters"
    assert row(answer.members[1]) == ["b", silent, "", "0.1 s"]


async def test_a_follower_that_judges_does_not_count_on_a_member_that_has_not_answered_it(silent):
    class Leader(StatusService):
        def node(self) -> NodeResponse:
            return NodeResponse(role="Leader", silences={"a": 0.1, "c": 0.1})

    add_RaftStatusServicer_to_server(Leader(ScriptedRaft(), None, None), server := chosen_engine())
    async with listening(server) as address:
        members = Configuration((Server("a", "127.0.0.1:1"), Server("b", address), Server("c", silent)))
        answer = await Follower(ScriptedRaft(State.FOLLOWER, configuration=members), None, None).cluster()
    assert answer.verdict == "healthy, tolerates no more failures: waiting for an answer from c"


async def test_a_refused_connection_counts_at_once():
    members = Configuration((Server("a", "127.0.0.1:1"), Server("b", "127.0.0.1:1")))
    answer = await LeaderOfTwo(ScriptedRaft(configuration=members), None, None).cluster()
    assert "b is unreachable" in answer.verdict


@pytest.mark.virtual_time
async def test_a_follower_asks_the_leader_without_a_new_connection(monkeypatch):
    """Which needs seconds if a name server is down."""
    leader, server = CountingNode(ScriptedRaft(), None, None), chosen_engine()
    add_RaftStatusServicer_to_server(leader, server)
    transport = GrpcTransport()
    async with listening(server) as address:
        leader._raft.configuration = Configuration((Server("a", address),))  # type: ignore[misc]
        await RaftStatusStub(transport.channel(address)).Node(NodeRequest())
        monkeypatch.setattr(addresses, "resolve", lambda _: asyncio.sleep(60))
        raft = ScriptedRaft(State.FOLLOWER, Peer("a", address), id="b")
        answer = await StatusService(raft, None, None, transport).cluster()
        assert (answer.verdict, answer.source) == ("healthy, tolerates no failures: add voters", "b")
    await transport.close()


async def test_a_follower_without_its_leader_gives_no_verdict(silent):
    members = Configuration((Server("a", silent), Server("b", silent), Server("c", silent)))
    raft = ScriptedRaft(State.FOLLOWER, Peer("a", silent), id="b", configuration=members)
    raft.me = Peer("b", silent)
    transport = GrpcTransport()
    answer = await Follower(raft, None, None, transport).cluster()
    await transport.close()
    assert answer.health == ClusterResponse.DEGRADED
    assert answer.verdict == f"unknown: the leader at {silent} does not answer this node; ask another member"


async def test_watchers_receive_each_change_of_the_members():
    raft = ScriptedRaft(
        State.FOLLOWER,
        me=Peer("a", "a:1", "ours"),
        configuration=Configuration((Server("a", "a:1"), Server("b", "b:2", Suffrage.NONVOTER)), "ours"),
        configuration_index=7,
    )
    status, server = StatusService(raft, None, None), chosen_engine()
    add_RaftStatusServicer_to_server(status, server)
    async with listening(server) as address, Channel(address) as channel:
        watch = RaftStatusStub(channel).WatchMembers(WatchMembersRequest())
        members = [Member(id="a", address="a:1", suffrage="Voter"), Member(id="b", address="b:2", suffrage="Nonvoter")]
        expected = Members(cluster_id="ours", configuration_index=7, term=1, members=members, source="a")
        assert await watch.read() == expected
        raft.leader = Peer("b", "b:2")
        raft.become(State.FOLLOWER)
        expected.leader = "b:2"
        assert await watch.read() == expected
        raft.change_members(Configuration((Server("a", "a:1"),), "ours"))
        expected.configuration_index = 8
        del expected.members[1]
        assert await watch.read() == expected
        status.close()
        status.close()
        assert await watch.read() is EOF
        assert not raft.observers


def test_every_living_node_knows_the_state_of_the_cluster(tmp_path):
    with Cluster(tmp_path, flags=FLAGS) as cluster:
        cluster.form()
        healthy = cluster.raftadmin(cluster.target, "status")
        assert (healthy.returncode, healthy.stdout.splitlines()[0]) == (0, "healthy, tolerates 1 failure")
        first, second, third = cluster.nodes
        cluster.kill(second)
        leader = cluster.leader()
        for name in (first, third):
            degraded = cluster.raftadmin(cluster.nodes[name].address, "status")
            assert degraded.returncode == 3
            assert re.search(rf"quorum at risk, tolerates no more failures: {second} .* unreachable", degraded.stdout)
            assert f"{leader}  " in degraded.stdout
        cluster.kill(third)
        assert cluster.raftadmin(cluster.nodes[first].address, "status", "--output", "json").returncode == 4
        cluster.kill(first)
        unreachable = cluster.raftadmin("--timeout", "1", cluster.target, "status")
        assert (unreachable.returncode, "Connection refused" in unreachable.stdout) == (4, True)


def test_nodes_outside_of_the_cluster_do_not_hide_its_state(tmp_path):
    """One has no data yet, another was removed while it was down."""
    with Cluster(tmp_path, flags=FLAGS) as cluster:
        cluster.form()
        leader = cluster.leader()
        removed, kept = (name for name in cluster.nodes if name != leader)
        cluster.kill(removed)
        cluster.operate(leader, "RemoveServer", id=removed)
        cluster.start(removed)
        expected = f"healthy, tolerates no failures: add voters; the listed node {removed} is not a member"
        for target in (cluster.target, cluster.nodes[removed].address):
            status = cluster.raftadmin(target, "status")
            assert (status.returncode, status.stdout[: len(expected)]) == (0, expected)
            assert kept in status.stdout
        cluster.kill(removed)
        shutil.rmtree(tmp_path / removed)
        cluster.start(removed)
        assert cluster.raftadmin(cluster.target, "status").returncode == 0
        alone = cluster.raftadmin(cluster.nodes[removed].address, "status")
        assert (alone.returncode, "this node has no data" in alone.stdout) == (4, True)


@pytest.mark.parametrize(
    ("ours", "verdict"),
    [("ours", "b belongs to another cluster"), ("another-0123abcd", "b was separated from this cluster by a recovery")],
)
async def test_a_node_of_another_cluster_does_not_count(ours, verdict):
    node, server = CountingNode(ScriptedRaft(), None, None), chosen_engine()
    add_RaftStatusServicer_to_server(node, server)
    async with listening(server) as address:
        raft = ScriptedRaft(me=Peer("a", "", ours), configuration=Configuration((Server("b", address),)))
        answer = await StatusService(raft, None, None).cluster()
    assert verdict in answer.verdict


@pytest.mark.parametrize(("ours", "role"), [("ours", "Foreign"), ("another-0123abcd", "Separated")])
async def test_a_node_of_another_cluster_has_no_figures(ours, role):
    node, server = CountingNode(ScriptedRaft(), None, None), chosen_engine()
    add_RaftStatusServicer_to_server(node, server)
    async with listening(server) as address:
        members = Configuration((Server("a", "127.0.0.1:1"), Server("b", address)))
        answer = await LeaderOfTwo(ScriptedRaft(me=Peer("a", "", ours), configuration=members), None, None).cluster()
    assert answer.members[1].lag == 0
    assert row(answer.members[1]) == ["b", address, role, "0.1 s"]
    assert answer.verdict.endswith(RUNBOOKS)


def status_of(cluster: Cluster, target: str) -> ClusterResponse:
    output = cluster.raftadmin(target, "status", "--output", "json").stdout
    return json_format.Parse(output, ClusterResponse(), ignore_unknown_fields=True)


def test_a_member_that_is_shut_down_is_not_taken_for_a_cut_link(tmp_path):
    def is_witnessed() -> bool:
        members = status_of(cluster, address).members
        [silent] = (each for each in members if each.id == name)
        return silent.silence > LONGEST_SILENCE and find_witness(silent, members) is not None

    with Cluster(tmp_path, flags=FLAGS) as cluster:
        cluster.form()
        name = min(cluster.nodes.keys() - {cluster.leader()})
        address = cluster.nodes[name].address
        cluster.check_raftadmin(address, "shutdown")
        cluster.wait_for(is_witnessed, "the other follower has probed it")
        for target in (address, cluster.target):
            assert status_of(cluster, target).verdict.endswith(f": {name} is shut down; restart it")
        cluster.operate(cluster.leader(), "DemoteVoter", id=name)
        assert re.search(rf"^{name} +{address} +Shutdown", cluster.raftadmin(cluster.target, "status").stdout, re.M)


@pytest.mark.parametrize("was_shown", [False, True])
def test_restarts_do_not_move_an_election_or_drop_events_that_were_shown(tmp_path, was_shown):
    def timeline(name: str) -> dict[str, float]:
        return {each.text: each.time for each in status_of(cluster, cluster.nodes[name].address).milestones}

    with Cluster(tmp_path, flags=FLAGS) as cluster:
        cluster.form()
        leader = cluster.leader()
        followers = sorted(cluster.nodes.keys() - {leader})
        cluster.wait_until_equal()
        cluster.operate(followers[0], "Snapshot")
        shown = timeline(leader) if was_shown else {}
        restarted_at = time.time()
        for name in followers:
            cluster.kill(name)
            cluster.start(name)
            cluster.wait_until_equal()
        if was_shown:
            assert any(text.startswith(f"{followers[0]} took a snapshot") for text in shown)
            assert shown.items() <= timeline(followers[0]).items()
        cluster.kill(leader)
        successor = cluster.leader()
        found = timeline(successor)
        assert shown.items() <= found.items()
        assert found.get(f"{leader} leads term 2", 0) < restarted_at
        assert any(text.startswith(f"{successor} leads") and at > restarted_at for text, at in found.items())


def test_a_node_need_not_reach_its_own_address(tmp_path):
    with Cluster(tmp_path, ["a"], FLAGS) as cluster:
        address = cluster.nodes["a"].address
        cluster.start("a", "--raft_bootstrap", "--address", "127.0.0.1:1", "--listen", address)
        cluster.leader()
        assert "healthy" in cluster.raftadmin(address, "status").stdout


def test_a_copy_of_the_sources_has_no_version(monkeypatch):
    monkeypatch.setattr(sys, "path", [])  # Here, Python looks for the metadata of installed packages.
    assert runpy.run_path(cluster_status.__file__)["_VERSION"] == "unknown"
