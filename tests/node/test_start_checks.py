"""A starting node names the settings that are well-formed, but do not have the intended effect."""

import asyncio
import logging
import re
import shutil
import socket
from contextlib import AsyncExitStack, asynccontextmanager, closing
from pathlib import Path

import pytest
from click.testing import CliRunner

from grpc_lite.addresses import ListenError
from grpc_lite.server.engines import ENGINES
from pyraft_lite import Config, Node, NodeOptions, RaftError, State
from pyraft_lite.core.configuration import Configuration, Server
from pyraft_lite.core.messages import SnapshotMeta
from pyraft_lite.core.settings import Default
from pyraft_lite.storage import FileSnapshotStore, JournaledStore
from pyraft_lite.storage.files import lock_directory
from pyraft_lite.storage.siblings import read_owner
from pyraft_lite.testing.processes import WAIT_TIMEOUT, begin_cluster, free_ports
from raftexample import raft_example
from tests.runtime.raft_cluster import Journal
from tests.support.certificates import Authority
from tests.support.node_options import options_from_flags
from tests.support.programs import run_program
from tests.support.timing import until

FOREIGN = "192.0.2.7:5000"  # Reserved for documentation. The tests only try to bind it.
QUICK = {"heartbeat_timeout": "50ms", "election_timeout": "50ms"}


@pytest.fixture(autouse=True)
def in_empty_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@asynccontextmanager
async def running(address, **flags):
    """Yields a node that serves, and the task that runs it. Raises the node's error at the end of the block."""
    async with Node(options_from_flags(address, **flags), Journal()) as node:
        run = asyncio.create_task(node.run())
        try:
            await until(lambda: node.is_serving.is_set() or run.done())
            yield node, run
        finally:
            node.stop()
            await run


async def start(address=None, data="data", **flags):
    """Starts and stops a node."""
    async with running(address or f"localhost:{free_ports(1)[0]}", data=data, bootstrap=True, **QUICK, **flags):
        pass


def warnings(caplog, text):
    return [
        each.getMessage() for each in caplog.records if each.levelno == logging.WARNING and text in each.getMessage()
    ]


@pytest.mark.parametrize(
    "value",
    ["disk  # fast", "disk\t#fast", '"disk" # fast', " # none", "disk # see a/b", '"disk', "disk ; fast", "$HOME/d"],
)
def test_a_new_data_directory_with_stray_text_is_rejected(value, tmp_path):
    result = CliRunner(env={"RAFT_ID": "a", "RAFT_DATA_DIR": value}).invoke(raft_example.main, ["--restore=x"])
    assert re.search("'--raft_data_dir': .* seems to include a comment", result.stderr)
    assert not list(tmp_path.iterdir())


def test_an_empty_variable_names_the_default_directory_as_a_path():
    result = CliRunner(env={"RAFT_ID": "a", "RAFT_DATA_DIR": ""}).invoke(raft_example.main, ["--restore=x"])
    assert "unset it to use ./data" in result.stderr


def test_a_new_id_with_a_comment_is_rejected(tmp_path):
    (tmp_path / "data").mkdir()
    result = CliRunner(env={"RAFT_ID": "a # first"}).invoke(raft_example.main, ["--restore=x"])
    assert "'--raft_id': 'a # first' seems to include a comment" in result.stderr


async def test_an_existing_directory_with_a_comment_is_used_with_a_warning(tmp_path, caplog):
    (tmp_path / "disk # fast").mkdir()
    await start(data="disk # fast/a")
    assert (tmp_path / "disk # fast/a/data.mdb").exists()
    assert len(warnings(caplog, "disk # fast/a' seems to include a comment")) == 1


@pytest.mark.parametrize(
    ("names", "listed", "warning"),
    [
        (["a"], "A,b", None),
        (["*.raft.test"], "*.raft.test", None),
        (["a"], "b,c", "certificate has a, localhost, but --tls_peer_names lists b, c: "),
        (
            ["*.raft.test"],
            "a.raft.test",
            "has *.raft.test, localhost, but --tls_peer_names lists a.raft.test (wildcards",
        ),
        (["127.0.0.1"], "127.0.0.1", "not its IP addresses"),
        (["a"], "a,b # nodes", "--tls_peer_names: 'b # nodes' seems to include a comment"),
    ],
)
async def test_a_node_warns_of_peer_names_that_do_not_match(names, listed, warning, tmp_path, caplog):
    authority = Authority(tmp_path)
    certificate, key = authority.issue(*names, "localhost", file="node")
    await start(tls_cert=certificate, tls_key=key, tls_ca=authority.file, tls_peer_names=listed)
    assert [warning in each for each in warnings(caplog, "--tls_peer_names")] == ([True] if warning else [])


@pytest.mark.parametrize("engine", ENGINES)
async def test_an_address_of_no_interface_names_listen(engine):
    with pytest.raises(ListenError, match=r"NAT .* --listen 0.0.0.0:5000 listens on all interfaces"):
        await start(FOREIGN, grpc_engine=engine, tls_mode="off")


@pytest.mark.parametrize("flag", ["listen", "http_address"])
async def test_an_address_that_cannot_be_bound_names_its_flag(flag):
    with pytest.raises(ListenError, match=f"correct --{flag}: --{flag} 0.0.0.0:5000"):
        await start(tls_mode="off", **{flag: FOREIGN})
    with socket.create_server(("127.0.0.1", 0)) as taken, pytest.raises(ListenError, match=f"in use; check --{flag}"):
        await start(data="other", **{flag: f"127.0.0.1:{taken.getsockname()[1]}"})


def test_a_short_heartbeat_timeout_needs_no_other_flag():
    assert options_from_flags("a:1", data="a", heartbeat_timeout="200ms").raft.settings.quorum_timeout == 0.2


def test_only_the_default_of_trailing_logs_is_limited_by_bytes():
    default, given = (options_from_flags("a:1", data="a", trailing_logs=each).raft.settings for each in (None, 10240))
    assert default == given
    assert [isinstance(each.trailing_logs, Default) for each in (default, given)] == [True, False]


OLDER = "holds data of the node"


async def write(nodes):
    """Writes through the leader, and returns the number of commands once all nodes have applied them."""
    rafts = [node.raft for node, _ in nodes]

    def leaders():
        for _, run in nodes:
            if run.done():
                run.result()
        return [each for each in rafts if each.state is State.LEADER]

    await until(leaders)
    applied = await leaders()[0].apply(b"command")
    await until(lambda: all(each.applied_index >= applied.index for each in rafts))
    return applied.response


def write_on(*flags_of_nodes):
    """Runs a node for each dict of flags, and returns the result of :func:`write`."""

    async def run():
        async with AsyncExitStack() as stack:
            return await write([await stack.enter_async_context(running(**each)) for each in flags_of_nodes])

    return asyncio.run(run())


def add_on(*ids, addresses=None, **flags):
    """Runs nodes whose directories share a parent, and returns the result of a write."""
    addresses = addresses or [f"127.0.0.1:{port}" for port in free_ports(len(ids))]
    flags |= {"heartbeat_timeout": "300ms", "election_timeout": "300ms"}
    flags |= {"bootstrap": "restore" not in flags} if len(ids) == 1 else {"peers": ",".join(addresses)}
    return write_on(*(flags_of(id, address, **flags) for id, address in zip(ids, addresses, strict=True)))


def flags_of(id, address, **flags):
    return {"id": id, "address": address, "data": f"data/{id}", **flags}


def test_a_node_that_bootstraps_beside_older_data_names_its_id(caplog):
    addresses, others = ([f"127.0.0.1:{port}"] for port in free_ports(2))
    assert add_on("old", addresses=addresses) == 1
    assert add_on("new", addresses=others) == 1
    (warning,) = warnings(caplog, OLDER)
    assert [Path(each).name for each in re.findall(r"move (.+?) away", warning)] == ["new"]
    assert add_on(re.search(r"restart this node with the id (\w+)", warning)[1], addresses=addresses) == 2
    assert warnings(caplog, OLDER) == [warning]


def files_of(directory):
    return {each: (each.stat().st_mtime_ns, each.is_file() and each.read_bytes()) for each in directory.rglob("*")}


@pytest.mark.essential
def test_a_node_whose_id_has_changed_forms_no_cluster_until_the_old_directory_is_renamed():
    addresses = [f"127.0.0.1:{free_ports(1)[0]}"]
    assert add_on("old", addresses=addresses) == 1
    before = files_of(Path("data/old"))
    with lock_directory(Path("data/old")), pytest.raises(RaftError, match=r"id old, .* only the id.* rename that dir"):
        add_on("new", addresses=addresses)
    after = files_of(Path("data/old"))
    assert {each.name for each in before | after if before.get(each) != after.get(each)} <= {"LOCK"}  # Ours.
    assert not Path("data/new/sibling.tmp").exists()
    assert add_on("old", addresses=addresses) == 2
    Path("data/old").rename("data/saved")
    assert add_on("new", addresses=addresses) == 1


@pytest.mark.parametrize("id", ["a", "b"])
def test_a_node_does_not_warn_of_a_renamed_directory(caplog, id):
    add_on("a")
    Path("data/a").rename("data/a.old")
    assert add_on(id) == 1
    assert not warnings(caplog, OLDER)


def bare_node(id, address, data, **options):
    config = Config(local_id=id, local_address=address)
    return Node(NodeOptions(raft=config, listen=address, directory=Path(data), **options), Journal())


@pytest.mark.parametrize("flag", ["peers", "join", None])
async def test_a_waiting_node_warns_only_of_the_sibling_with_its_address(caplog, flag):
    mine, absent = (f"127.0.0.1:{port}" for port in free_ports(2))
    await asyncio.to_thread(add_on, "other")
    await asyncio.to_thread(add_on, "old", addresses=[mine])
    caplog.clear()
    listed = {flag: (mine, absent)} if flag else {}
    async with bare_node("new", mine, "data/new", **listed):
        (warning,) = warnings(caplog, OLDER)
    assert "restart this node with the id old" in warning


def add_in(data, id):
    return write_on(flags_of(id, f"127.0.0.1:{free_ports(1)[0]}", data=data, bootstrap=True, **QUICK))


@pytest.mark.essential
def test_a_node_does_not_form_a_cluster_inside_its_own_data_directory():
    add_on("a")
    with lock_directory(Path("data/a")):
        before = files_of(Path("data"))
        with pytest.raises(RaftError, match="already holds this node's data"):
            asyncio.run(bare_node("a", f"127.0.0.1:{free_ports(1)[0]}", "data/a/a", bootstrap=True).__aenter__())
        assert files_of(Path("data")) == before
    JournaledStore(Path("data/a/a"), "a").close()  # As after a start without a flag that forms a cluster.
    with pytest.raises(RaftError, match="already holds this node's data"):
        add_in("data/a/a", "a")
    assert add_in("data/a/b", "b") == 1


def test_a_node_with_data_starts_inside_its_former_data_directory():
    add_on("a")
    add_in("elsewhere/a", "a")
    Path("elsewhere/a").rename("data/a/a")
    assert add_in("data/a/a", "a") == 2


def test_a_node_whose_id_has_changed_forms_no_cluster_that_a_peer_would_bootstrap():
    first, last = sorted(f"127.0.0.1:{port}" for port in free_ports(2))
    add_on("old", addresses=[last])
    with pytest.raises(RaftError, match="did not form an empty cluster as new"):
        add_on("a", "new", addresses=[first, last])


def test_a_node_only_warns_of_a_sibling_that_it_cannot_read(caplog):
    addresses = [f"127.0.0.1:{free_ports(1)[0]}"]
    add_on("old", addresses=addresses)
    Path("data/old/data.mdb").write_bytes(b"corrupt" * 10_000)
    assert add_on("new", addresses=addresses) == 1
    assert len(warnings(caplog, OLDER)) == 1


def test_the_owner_of_a_sibling_is_found_in_a_snapshot_that_is_newer_than_its_log(tmp_path):
    begin_cluster(tmp_path / "a", "a", "first:1")
    snapshots = FileSnapshotStore(tmp_path / "a")
    assert read_owner(tmp_path / "a", tmp_path / "copy").address == "first:1"
    snapshots.create(SnapshotMeta("", 9, 1, Configuration((Server("a", "moved:1"),)), 5, 0)).close()
    assert read_owner(tmp_path / "a", tmp_path / "copy").address == "moved:1"


def test_nodes_that_form_a_cluster_name_older_data_but_not_each_other(caplog):
    add_on("old")
    addresses = [f"127.0.0.1:{port}" for port in free_ports(4)]
    add_on("a", "b", "c", addresses=addresses[:3])
    found = sorted(each.partition(":")[0] for each in warnings(caplog, OLDER))
    assert [re.sub(" forms .* of the node", "", each) for each in found] == ["a old", "b old", "c old"]
    caplog.clear()
    shutil.rmtree("data/c")
    add_on("a", "b", "c", "d", addresses=addresses)  # One replaces its disk, and one joins.
    assert not warnings(caplog, OLDER)


async def test_a_wiped_node_that_restarts_with_bootstrap_does_not_call_its_cluster_older_data(caplog):
    addresses = dict(zip("abc", (f"127.0.0.1:{port}" for port in free_ports(3)), strict=True))
    await asyncio.to_thread(add_on, *addresses, addresses=[*addresses.values()])
    shutil.rmtree("data/a")

    def node(id, **flags):
        return running(**flags_of(id, addresses[id], **flags))

    wiped = node("a", bootstrap=True, election_timeout=f"{WAIT_TIMEOUT}s")  # It listens until a member calls it.
    reason = "did not bootstrap a cluster"
    async with node("b"), node("c"):
        with pytest.raises(RaftError, match=reason):
            async with wiped:
                await until(lambda: reason in caplog.text)
    assert not warnings(caplog, OLDER)


def back_up(id):
    """Returns the path of a backup from a new cluster of one node, which has then stopped."""
    address, backup = f"127.0.0.1:{free_ports(1)[0]}", Path.cwd() / "backup"

    async def run():
        async with running(**flags_of(id, address, bootstrap=True)) as node:
            await write([node])
            return await asyncio.to_thread(run_program, "raftadmin", address, "backup", str(backup))

    assert asyncio.run(run()).returncode == 0
    return backup


@pytest.mark.parametrize("size", [1, 3])
def test_a_restore_does_not_warn_of_data_that_was_moved_aside(caplog, size):
    backup = back_up("a")
    Path("data/a").rename("data/old")
    addresses = [f"127.0.0.1:{port}" for port in free_ports(size)]
    nodes = [  # As in the guide, only one node has the backup.
        flags_of(id, address, peers=",".join(addresses), restore=backup if id == "a" else None)
        for id, address in zip("abc", addresses, strict=False)
    ]
    assert write_on(*nodes) == 2
    assert not warnings(caplog, OLDER)


def test_a_restore_under_a_new_id_names_the_data_of_the_former_id(caplog):
    assert add_on("b", restore=back_up("a")) == 2
    assert len(warnings(caplog, f"{OLDER} a")) == 1


def test_a_node_that_waits_to_be_added_is_not_older_data(tmp_path, caplog):
    with closing(JournaledStore(tmp_path / "data/b", "b")):
        add_on("a")
    assert not warnings(caplog, OLDER)


async def test_the_neighbors_of_a_directory_that_is_not_named_after_the_id_are_ignored(caplog):
    await asyncio.to_thread(add_on, "old")
    await start(data="data/other")
    assert not warnings(caplog, OLDER)


@pytest.mark.parametrize(
    ("changes", "text"),
    [
        ({"bootstrap": True, "peers": ["127.0.0.1:1"]}, "both bootstrap and peers"),
        ({"bootstrap": True, "join": ["127.0.0.1:1"]}, "both bootstrap and join"),
        ({"peers": ["127.0.0.1:1"], "join": ["127.0.0.1:1"]}, "both peers and join"),
        ({"restore": Path("backup"), "join": ["127.0.0.1:1"]}, "both restore and join"),
    ],
)
async def test_only_a_new_node_rejects_contradictory_starts(tmp_path, changes, text):
    address = f"127.0.0.1:{free_ports(1)[0]}"
    config = Config(local_id="a", local_address=address)
    options = NodeOptions(raft=config, directory=tmp_path / "a", listen=address, owns_process=False, **changes)
    with pytest.raises(RaftError, match=text):
        await Node(options, Journal()).__aenter__()
    begin_cluster(options.directory, "a", address)
    async with Node(options, Journal()) as node:
        assert node.raft.configuration.is_voter("a")
