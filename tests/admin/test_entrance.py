"""raftadmin works through one entrance, with TLS, and forwarding gives no client more rights."""

import itertools
import re
import shutil
import tarfile
from functools import partial

import grpc
import pytest

from grpc_lite import addresses
from pyraft_lite.clients.targets import FORWARD_TO
from pyraft_lite.node.calls.interceptor import FORWARDED
from pyraft_lite.pb.private import raft_admin_pb2 as pb
from pyraft_lite.pb.private.raft_admin_pb2_grpc import RaftAdminStub
from pyraft_lite.pb.private.raft_backup_pb2 import BackupRequest
from pyraft_lite.pb.private.raft_backup_pb2_grpc import RaftBackupStub
from pyraft_lite.pb.private.raft_status_pb2 import VerifyRequest
from pyraft_lite.pb.private.raft_status_pb2_grpc import RaftStatusStub
from pyraft_lite.storage.backups import open_backup
from pyraft_lite.testing import LocalCluster
from pyraft_lite.testing.processes import WAIT_TIMEOUT
from tests.admin.test_backup import lone_node, run
from tests.e2e.harness import STEADY, Cluster
from tests.e2e.kv_store import SCRIPT, read, write
from tests.e2e.test_tls import TlsCluster
from tests.interop.proxy import Proxy


class Balancer(Proxy):
    """Sends each connection to the next of some nodes."""

    def __init__(self, nodes):
        super().__init__(nodes[0].address)
        self._ports = itertools.cycle(each.address.rpartition(":")[2] for each in nodes)

    async def _link(self, reader, writer):
        self._port = next(self._ports)
        await super()._link(reader, writer)


def from_outside(cluster, *arguments, flags=()):
    """Runs raftadmin behind a firewall that admits only a load balancer of the followers."""
    leader, connect_to = cluster.leader(), addresses.connect_to
    followers = [each for name, each in cluster.nodes.items() if name != leader]
    with Balancer(followers) as entrance, pytest.MonkeyPatch.context() as patch:

        async def firewall(info):
            if not entrance.address.endswith(f":{info[4][1]}"):
                raise OSError("blocked")
            return await connect_to(info)

        patch.setattr(addresses, "connect_to", firewall)
        return run(*flags, entrance.address, *arguments)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with TlsCluster(tmp_path_factory.mktemp("cluster")) as cluster:
        cluster.form()
        yield cluster


@pytest.fixture
def administer(cluster):
    """Neither is the administrator a node, nor are the nodes administrators."""
    flags = cluster.tls_flags(cluster.authority.issue("admin", file="only-admin"))
    return partial(from_outside, cluster, flags=[*flags, "--leader"])


def follower_of(cluster):
    return min(cluster.nodes.keys() - {cluster.leader()})


def test_only_a_call_with_the_metadata_is_forwarded_and_only_once(cluster):
    def state(*metadata):
        return RaftAdminStub(channel).State(pb.StateRequest(), timeout=WAIT_TIMEOUT, metadata=metadata).state

    to_leader = FORWARD_TO, cluster.leader().encode()
    with cluster.channel(follower_of(cluster)) as channel:
        assert (state(), state(to_leader)) == (pb.StateResponse.FOLLOWER, pb.StateResponse.LEADER)
        for metadata in ([to_leader, (FORWARDED, "admin")], [(FORWARD_TO, b"\xff")]):
            with pytest.raises(grpc.RpcError, match="cannot forward State to"):
                state(*metadata)


@pytest.mark.parametrize("claim", [[], [(FORWARDED, "admin")]])
def test_a_client_gains_no_rights_through_a_node(cluster, claim):
    options = {"timeout": WAIT_TIMEOUT, "metadata": [(FORWARD_TO, cluster.leader().encode()), *claim]}
    with cluster.channel_of(follower_of(cluster), cluster.authority.issue("client")) as channel:
        for call in (
            lambda: RaftAdminStub(channel).Barrier(pb.BarrierRequest(), **options),
            lambda: RaftStatusStub(channel).Verify(VerifyRequest(), **options),
            lambda: next(RaftBackupStub(channel).Read(BackupRequest(), **options)),
        ):
            with pytest.raises(grpc.RpcError, match="client may not call"):
                call()


def test_the_leader_authorizes_the_original_caller(cluster):
    leader, flags = cluster.leader(), cluster.tls_flags(cluster.authority.issue("client"))
    assert "'client' is not in --tls_admin_names" in from_outside(cluster, "barrier", flags=[*flags, "--leader"])
    with (
        cluster.channel_of(leader, cluster.certificates[follower_of(cluster)]) as channel,
        pytest.raises(grpc.RpcError, match="'client' is not in"),
    ):
        RaftAdminStub(channel).Barrier(pb.BarrierRequest(), timeout=WAIT_TIMEOUT, metadata=[(FORWARDED, "client")])


def test_a_backup_comes_from_a_follower_behind_the_entrance(cluster, administer, tmp_path):
    index = cluster.operate(cluster.leader(), "Barrier")
    (source,) = re.findall(r"holds the state of (\w+)\n0$", administer("backup", tmp_path / "saved"))
    assert source != cluster.leader()
    assert [*(cluster.directory / source / "snapshots").iterdir()]
    with open_backup(tmp_path / "saved", pytest.fail) as (meta, _):
        assert meta.index > index


def test_advice_repeats_the_tls_flags(cluster):
    flags, name = cluster.tls_flags(cluster.authority.issue("admin", file="advised")), follower_of(cluster)
    remark = run(*flags, "--leader", cluster.addresses, "add_nonvoter", name, cluster.nodes[name].address, "0")
    (command,) = re.findall("run: raftadmin (.*)", remark)
    assert run(*command.split()).endswith("\n0")
    cluster.operate(cluster.leader(), "AddVoter", id=name, address=cluster.nodes[name].address)


def test_await_and_forget_reach_the_former_leader(cluster, administer):
    leader = cluster.leader()
    output = administer("leadership_transfer")
    assert output.endswith("Response:\n0"), output
    token = pb.Future(operation_token=re.findall("[0-9a-f]{40}", output)[0])
    with pytest.raises(grpc.RpcError, match="unknown"):
        cluster.ask(leader, "/RaftAdmin/Await", token, pb.AwaitResponse)


def test_the_outcome_of_its_removal_comes_from_the_removed_leader(cluster):
    leader, entrance = cluster.leader(), follower_of(cluster)
    options = {"timeout": WAIT_TIMEOUT, "metadata": [(FORWARD_TO, leader.encode())]}
    with cluster.channel(entrance) as channel:
        admin = RaftAdminStub(channel)
        token = admin.RemoveServer(pb.RemoveServerRequest(id=leader), **options)
        cluster.wait_for(lambda: len(admin.GetConfiguration(pb.GetConfigurationRequest()).servers) == 2, "it is gone")
        assert admin.Await(token, **options).index


def test_status_verify_and_a_stale_backup_work(tmp_path):
    file = tmp_path / "saved"
    with LocalCluster(SCRIPT, tmp_path / "cluster") as cluster:
        assert "verified: all 3 members are equal" in from_outside(cluster, "verify")
        assert "Unreachable" not in from_outside(cluster, "status")

        survivor = cluster.leader()
        behind, other = cluster.nodes.keys() - {survivor}
        cluster.kill(behind)
        write(cluster, ["put", "key", "last"])
        cluster.kill(other)
        refusal = run(f"--timeout={10 * WAIT_TIMEOUT}", cluster.addresses, "backup", file)
        (command,) = re.findall(r"no quorum: 1 of 3 voters .* run: raftadmin (.* --stale .*)\n1$", refusal)
        assert run(*command.split()).endswith("\n0")
        with Balancer([cluster.nodes[name] for name in (behind, other, survivor)]) as entrance:
            assert run(entrance.address, "backup", "--stale", file).endswith("\n0")
        assert f"is stale: it may lack the last writes, since it was taken from {survivor}" in run(file, "check")
    with tarfile.open(file) as archive:
        assert b"may lack the last writes" in archive.extractfile("STALE.txt").read()
    with lone_node(tmp_path / "restored", "--restore", file) as restored:
        assert read(restored, "key") == "last"
    assert "is stale: it may lack the last writes" in restored.nodes["a"].log.read_text()


def test_a_stale_backup_rejects_nodes_of_several_clusters(tmp_path):
    one, other = (LocalCluster(SCRIPT, tmp_path / name, size=1) for name in ("one", "other"))
    assert "no node can send a backup: 127" in run(one.addresses, "backup", "--stale", tmp_path / "saved")
    with one, other:
        assert [write(each, ["put", "key", "value"]) for each in (one, other)] == [None, None]
        assert "several clusters" in run(f"{one.addresses},{other.addresses}", "backup", "--stale", tmp_path / "saved")
    assert not (tmp_path / "saved").exists()


def test_a_stale_backup_comes_from_the_most_advanced_node_that_can_send_one(tmp_path):
    with Cluster(tmp_path, names=("a", "b"), flags=STEADY) as cluster:
        cluster.form()
        cluster.operate("a", "RemoveServer", id="b")  # So it stays behind.
        cluster.operate("a", "Barrier")
        addresses = cluster.addresses.split(",")
        shutil.rmtree(tmp_path / "a" / "snapshots")
        (tmp_path / "a" / "snapshots").touch()
        for order in itertools.permutations(addresses):
            text = run(",".join(order), "backup", "--stale", tmp_path / "saved")
            assert "no backup from a, trying the next node" in text
            assert "taken from b" in text


def test_a_stale_backup_counts_the_entries_that_it_omits(tmp_path):
    with Cluster(tmp_path, names=("a", "b"), flags=STEADY) as cluster:
        cluster.form()
        committed = cluster.operate("a", "Barrier")
        cluster.kill("b")
        cluster.ask("a", "/RaftAdmin/ApplyLog", pb.ApplyLogRequest(data=b"word"), pb.Future)
        arguments = "a", "/RaftAdmin/LastIndex", pb.LastIndexRequest(), pb.LastIndexResponse
        cluster.wait_for(lambda: cluster.ask(*arguments).index > committed, "the entry is in the log")
        assert "has more entries (1)" in run(cluster.addresses, "backup", "--stale", tmp_path / "saved")
