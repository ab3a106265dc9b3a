"""A node that is known to be wrong gives way, and a deploy of ``execute`` does no silent harm (G27)."""

import asyncio
import shutil
import sqlite3
from contextlib import closing

import pytest

from pyraft_lite import OverloadedError, State
from pyraft_lite.node.members import ask_other_members
from pyraft_lite.node.replicas import fitness, handover
from pyraft_lite.pb.private.raft_status_pb2 import NodeResponse
from pyraft_lite.runtime.interfaces.space import Space
from pyraft_lite.sqlite import SqliteFSM
from pyraft_lite.sqlite.cluster import floor
from pyraft_lite.status import leadership
from pyraft_lite.status.phrases import RUNBOOKS
from tests.sqlite.stores import Scripts, run, script, zero_page
from tests.support.timing import WAIT_TIMEOUT, until

INSERT = "INSERT INTO parent (name) VALUES ('needle')"


@pytest.fixture(autouse=True)
def _rounds_only_on_request(monkeypatch):
    monkeypatch.setattr(Scripts, "compare_interval", None)
    monkeypatch.setattr(fitness, "SUCCESSOR_TIMEOUT", WAIT_TIMEOUT)


async def run_round(cluster):
    """Returns the outcomes of the running nodes."""
    leader = cluster.nodes[await cluster.leader()].raft
    since, guards = await leader.barrier(), {name: node.raft.guard for name, node in cluster.nodes.items()}
    await until(lambda: all(node.raft.applied_index >= since for node in cluster.nodes.values()))
    leader.guard.verify()
    await until(lambda: all(each.findings().index > since for each in guards.values()))
    return {name: guard.findings().outcome for name, guard in guards.items()}


async def start_new_term(cluster):
    for old, new in "ab", "ba":  # As in a rolling deploy, the term is younger than the voters.
        await cluster.nodes[old].raft.barrier()
        await cluster.nodes[old].raft.leadership_transfer(new)
        assert await cluster.leader() == new


async def deploy(cluster, name, version):
    await cluster.stop(name)
    await cluster.start(name, version=version)
    return cluster.nodes[name].raft


async def wait_for_version_file(cluster, name, version):
    file = cluster.directory / name / "disk-fsm/application-version"
    await until(lambda: file.exists() and file.read_text() == version)


async def test_each_defect_makes_a_voter_unfit(cluster, monkeypatch):
    async def is_fit(status):
        with monkeypatch.context() as patch:
            patch.setattr(fitness, "ask_other_voters", lambda *_: asyncio.sleep(0, {"b": status}))
            voters = await fitness.survey_voters(node.raft, node.channel, WAIT_TIMEOUT)
        return any(leadership.ability_as_successor(each) for _, each in voters)

    await cluster.form("ab")
    node = cluster.nodes["a"]
    healthy = (await ask_other_members(node.raft, node.channel))["b"]
    assert await is_fit(healthy)
    for name, value in {
        "role": "Shutdown",
        "commit_index": 20_000,
        "disk_full": True,
        "disk_hangs": True,
        "findings": {"outcome": "different"},
        "trouble": {"is_corrupt": True},
        "busy": {"is_stuck": True},
    }.items():
        status = NodeResponse.FromString(healthy.SerializeToString())
        status.MergeFrom(NodeResponse(**{name: value}))
        assert not await is_fit(status), name
    await node.raft.demote_voter("b")
    await cluster.stop("b")
    await node.raft.apply_all([b"[]"] * (leadership.SUCCESSOR_LAG + 1))
    assert not await is_fit(healthy)


async def test_transfers_avoid_a_stuck_voter(cluster, monkeypatch):
    monkeypatch.setattr("pyraft_lite.runtime.machine.stuck.STUCK", 1)
    store = await cluster.form("abc")
    with closing(sqlite3.connect(cluster.directory / "b/disk-fsm/state.db", timeout=WAIT_TIMEOUT)) as viewer:
        viewer.execute("BEGIN IMMEDIATE")
        await store.submit(b"[]")
        await until(cluster.nodes["b"].raft.internal.busy)
        for leader, successor in ["ac", "ca"] * 4:
            await cluster.nodes[leader].raft.barrier()
            await cluster.nodes[leader].raft.leadership_transfer()
            assert await cluster.leader() == successor


async def test_a_corrupt_leader_gives_way(cluster):
    store = await cluster.form("ab")
    await store.submit(script(INSERT))
    await cluster.nodes["b"].raft.wait_applied(cluster.nodes["a"].raft.applied_index)
    await cluster.stop("b")
    zero_page(cluster.directory / "b/disk-fsm/state.db", b"needle")
    corrupt = await cluster.start("b")
    if await cluster.leader() == "a":
        await cluster.nodes["a"].raft.barrier()
        await cluster.nodes["a"].raft.leadership_transfer()
    assert await cluster.leader() == "b"
    with pytest.raises(sqlite3.DatabaseError, match="malformed"):
        await corrupt.transaction(run, "SELECT * FROM parent NOT INDEXED")
    await until(lambda: cluster.nodes["a"].raft.state is State.LEADER)


async def test_without_execute_a_leader_in_the_minority_gives_way_even_to_a_restarted_voter(cluster, monkeypatch):
    # The node "b" sees "a" while "a" stops.
    monkeypatch.setattr("pyraft_lite.runtime.calls.drain.LINGER_SECONDS", 2 * handover.POLL_INTERVAL)
    monkeypatch.setattr(Scripts, "execute", SqliteFSM.execute)
    await cluster.form("abc")
    cluster.edit("b", INSERT)
    assert await run_round(cluster) == {"a": "equal", "b": "different", "c": "equal"}
    await cluster.stop("c")
    stopped = cluster.nodes["a"].raft
    terms_led = stopped.internal.drain.terms_led
    await cluster.restart("a")  # Transfers the leadership to b.
    assert stopped.internal.drain.terms_led == terms_led
    await until(lambda: cluster.nodes["a"].raft.state is State.LEADER)
    assert await cluster.stores[await cluster.leader()].transaction(run, "SELECT * FROM parent") == []


async def test_with_execute_restarted_voters_are_no_successors_and_get_the_snapshot(cluster, monkeypatch, caplog):
    monkeypatch.setattr(handover, "SNAPSHOT_DELAY", 0.5)
    await cluster.form("abc")
    leader = cluster.nodes["a"].raft
    await start_new_term(cluster)
    cluster.edit("a", INSERT)
    await leader.snapshot()
    await run_round(cluster)
    assert leader.guard.is_in_minority
    await cluster.stop("c")
    shutil.rmtree(cluster.directory / "c")
    replaced = await cluster.start("c")
    await until(lambda: cluster.nodes["c"].raft.applied_index)
    assert await replaced.query("SELECT name FROM parent", local=True) == [("needle",)]
    assert "no voter can take over, so c gets its snapshot" in caplog.text
    assert leader.state is State.LEADER


async def test_a_leader_in_the_minority_overwrites_a_member_only_once_it_is_empty(cluster, monkeypatch):
    monkeypatch.setattr(handover, "SNAPSHOT_DELAY", 0.5)
    store = await cluster.form("abc")
    leader = cluster.nodes["a"].raft
    await start_new_term(cluster)
    cluster.edit("a", INSERT)
    await run_round(cluster)
    assert leader.guard.is_in_minority
    await cluster.stop("c")
    await leader.apply_all([b"[]"] * (leadership.SUCCESSOR_LAG + 1))
    await leader.snapshot()
    await cluster.start("c")
    status = await cluster.wait_for_verdict('as in the runbook "Withheld snapshot"')
    assert "c cannot receive the snapshot that it needs: the leader has diverged" in status.verdict
    await until(lambda: leader.stalls)
    await cluster.wait_for_verdict('as in the runbook "Withheld snapshot"')
    await store.submit(b"[]")
    assert cluster.nodes["c"].raft.internal.latest_snapshot is None
    await cluster.stop("c")
    shutil.rmtree(cluster.directory / "c")
    replaced = await cluster.start("c")
    await until(lambda: cluster.nodes["c"].raft.applied_index)
    assert await replaced.query("SELECT name FROM parent", local=True) == [("needle",)]
    assert await run_round(cluster) == {"a": "equal", "b": "different", "c": "equal"}


async def test_without_a_quorum_the_status_forbids_emptying_the_member_that_waits(cluster):
    await cluster.form("abc")
    leader = cluster.nodes["a"].raft
    await start_new_term(cluster)
    cluster.edit("a", INSERT)
    await run_round(cluster)
    await cluster.stop("c")
    await leader.apply_all([b"[]"] * (leadership.SUCCESSOR_LAG + 1))
    await leader.snapshot()
    await cluster.start("c")
    await until(lambda: leader.stalls)
    await cluster.stop("b")
    verdict = (await cluster.wait_for_verdict("no quorum")).verdict
    assert "replace" not in verdict
    assert "; restart b, or repair the network" in verdict
    assert "; do not empty a member" in verdict
    assert (verdict.count(RUNBOOKS), verdict.endswith(RUNBOOKS)) == (1, True)


async def test_a_voter_that_waits_for_a_snapshot_is_no_successor(cluster, monkeypatch):
    monkeypatch.setattr(handover.Handover, "_trusts", lambda *_: False)  # On a busy machine, b could take over.
    await cluster.form("abc")
    leader = cluster.nodes["a"].raft
    await start_new_term(cluster)
    cluster.edit("a", INSERT)
    await run_round(cluster)
    await cluster.stop("c")
    await leader.apply_all([b"[]"] * 3)
    await leader.snapshot()
    await cluster.start("c")
    await until(lambda: leader.snapshot_transfer_errors)
    monkeypatch.setattr(handover.Handover, "_trusts", lambda _, voter, now: voter.id == "c")
    assert await leader.guard._handover._find_successors() == []


async def test_a_deploy_takes_a_snapshot_only_where_it_has_not_split_the_replicas(cluster):
    await cluster.form("abc")
    good, bad = await deploy(cluster, "b", "2"), await deploy(cluster, "c", "3")
    cluster.edit("c", INSERT)
    assert await run_round(cluster) == {"a": "equal", "b": "equal", "c": "different"}
    await cluster.wait_for_verdict(
        "degraded, tolerates 1 failure: c has diverged: the part 'parent' differs from a and b"
    )
    await wait_for_version_file(cluster, "b", "2")
    assert good.internal.latest_snapshot
    assert bad.internal.latest_snapshot is cluster.nodes["a"].raft.internal.latest_snapshot is None
    assert not bad.guard.is_in_minority


async def test_a_lone_node_takes_one_snapshot_for_each_new_version_of_execute(cluster, monkeypatch):
    store = await cluster.form("a", version="1", bootstrap=True)
    await store.submit(script(INSERT))
    await wait_for_version_file(cluster, "a", "1")
    assert cluster.nodes["a"].raft.internal.latest_snapshot is None
    raft = await deploy(cluster, "a", "2")
    await wait_for_version_file(cluster, "a", "2")
    snapshot = raft.internal.latest_snapshot
    assert snapshot.index == raft.last_index
    for version, execute in ("2", Scripts.execute), ("3", SqliteFSM.execute):
        monkeypatch.setattr(Scripts, "execute", execute)
        raft = await deploy(cluster, "a", version)
        await until(lambda: not any("snapshot of a deploy" in each.get_name() for each in asyncio.all_tasks()))
        assert raft.internal.latest_snapshot.id == snapshot.id


async def test_with_versions_any_voter_from_before_the_term_is_a_successor(cluster):
    await cluster.form("a", version="1", bootstrap=True)
    first = cluster.nodes["a"].raft
    for name in "bc":
        await cluster.start(name, version="1")
        await first.add_voter(name, cluster.addresses[name])
    await start_new_term(cluster)
    cluster.edit("a", INSERT)
    await run_round(cluster)
    await until(lambda: first.state is State.FOLLOWER)
    assert await cluster.stores[await cluster.leader()].query("SELECT * FROM parent") == []


async def test_commands_that_wait_for_disk_space_are_limited(monkeypatch):
    monkeypatch.setattr(floor, "MAX_WAITING", 1)
    machine = Scripts()._pyraft_machine()
    machine.space = Space(volume=8, free=1)
    throttle = floor.Throttle(machine)
    async with throttle:
        waiting = asyncio.create_task(throttle.__aenter__())
        await asyncio.sleep(0)
        with pytest.raises(OverloadedError, match="wait for disk space"):
            await throttle.__aenter__()
    await waiting


async def test_a_leader_starts_a_round_once_its_followers_report_a_different_effect(cluster, monkeypatch):
    monkeypatch.setattr(Scripts, "compare_interval", 3600)
    monkeypatch.setattr(Scripts, "execute", SqliteFSM.execute)
    store = await cluster.form("abc")
    await store.transaction(run, "INSERT INTO parent VALUES (1, 1)")
    first = cluster.nodes["a"].raft
    cluster.edit("a", INSERT)
    await store.transaction(run, "UPDATE parent SET name = NULL")
    await until(lambda: first.guard.findings().outcome == "different" and first.state is State.FOLLOWER)
