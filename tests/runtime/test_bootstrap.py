"""Bootstrapping and recovery of a stopped node's stores."""

import re
import shutil
from pathlib import Path

import pytest

from pyraft_lite.core import HardState
from pyraft_lite.core.configuration import Configuration, Server, Suffrage
from pyraft_lite.core.effects import StoreWrite
from pyraft_lite.core.entry import ZERO_TIME, Entry, EntryType, Position
from pyraft_lite.core.errors import CantBootstrapError, ConfigurationError, DamagedError, RaftError, StorageError
from pyraft_lite.core.messages import SnapshotMeta
from pyraft_lite.runtime import State, bootstrap_cluster, read_peers_json, recover_cluster
from pyraft_lite.storage import FileSnapshotStore, JournaledStore
from pyraft_lite.testing.processes import free_ports
from tests.runtime.raft_cluster import QUICK, Member, cluster
from tests.storage.store_model import commands
from tests.support.sizes import size

NODE_A = Configuration((Server("nodeA", "localhost:50051"),))
TWO = Configuration((Server("nodeA", "a:1"), Server("nodeB", "b:1", Suffrage.NONVOTER)))


def test_the_first_entry_is_the_one_the_original_writes_and_names_the_disk(tmp_path: Path) -> None:
    store, snapshots = JournaledStore(tmp_path, "nodeA"), FileSnapshotStore(tmp_path)
    bootstrap_cluster(store, snapshots, NODE_A)
    (entry,) = store.entries(1, 1, 1)
    assert (entry.index, entry.term, entry.type, entry.appended_at) == (1, 1, EntryType.CONFIGURATION, ZERO_TIME)
    assert entry.data.hex() == (
        "81a7536572766572739184a741646472657373af6c6f63616c686f73743a3530303531"
        f"a64469736b4944b0{store.disk_id.encode().hex()}a24944a56e6f646541a8537566667261676500"
    )
    assert store.hard_state() == HardState(1)


def test_several_nodes_store_the_same_first_entry(tmp_path: Path) -> None:
    data = set()
    for name in ("nodeA", "nodeB"):
        store, snapshots = JournaledStore(tmp_path / name, name), FileSnapshotStore(tmp_path / name)
        bootstrap_cluster(store, snapshots, TWO)
        data.add(store.entries(1, 1, 1)[0].data)
    assert data == {TWO.encode()}


def test_a_node_is_bootstrapped_once(tmp_path: Path) -> None:
    store, snapshots = JournaledStore(tmp_path, "nodeA"), FileSnapshotStore(tmp_path)
    bootstrap_cluster(store, snapshots, NODE_A)
    with pytest.raises(CantBootstrapError, match=r"^bootstrap only works on new clusters$"):
        bootstrap_cluster(store, snapshots, NODE_A)
    assert store.last_index() == 1


def test_a_cluster_without_voters_is_refused_and_nothing_written(tmp_path: Path) -> None:
    store, snapshots = JournaledStore(tmp_path, "nodeA"), FileSnapshotStore(tmp_path)
    with pytest.raises(ConfigurationError, match="at least one voter"):
        bootstrap_cluster(store, snapshots, Configuration((Server("x", "y:1", Suffrage.NONVOTER),)))
    assert store.last_index() == 0


async def test_a_node_recovers_alone_with_all_its_data(tmp_path: Path) -> None:
    async with cluster(tmp_path) as members:
        leader = await members.leader()
        await leader.raft.apply(b"one")
        await leader.raft.snapshot()
        await leader.raft.apply(b"two")
        for member in members.values():
            await member.stop()
        alone = Configuration((Server(leader.id, leader.address),))
        recover(leader, alone)
        await leader.start()
        leader.elect()
        await leader.until(lambda now: now.leader.id == leader.id)
        await leader.raft.apply(b"three")
        assert leader.journal.commands == [b"one", b"two", b"three"]
        assert [(server.id, server.address) for server in leader.raft.configuration] == [(leader.id, leader.address)]


@pytest.mark.virtual_time
async def test_nodes_whose_last_entries_differ_recover_together(tmp_path: Path) -> None:
    """Entries that no quorum has may be lost. All nodes agree which."""
    async with cluster(tmp_path, settings=QUICK) as members:
        leader = await members.leader()
        await members.until_equal((await leader.raft.apply(b"committed")).index)
        for member in members.values():
            await member.stop()
        one, other, _ = members.values()
        remaining = Configuration((Server(one.id, one.address), Server(other.id, other.address)))
        for member, term, count in ((one, 10, 30), (other, 11, 1)):
            member.open()
            last = member.store.last_index()
            member.store.write(StoreWrite(hard_state=HardState(term), entries=commands(last + 1, last + count, term)))
            member.store.close()
            recover(member, remaining)
        for member in (one, other):
            await member.start()
        new = await members.leader()
        await members.until_equal((await new.raft.apply(b"new")).index)
        assert one.journal.commands == other.journal.commands == [b"committed", b"%d" % (last + 1), b"new"]


async def test_a_copy_of_a_snapshot_begins_another_cluster(tmp_path: Path) -> None:
    async with cluster(tmp_path, 1) as members:
        production = members["node1"]
        await production.raft.apply(b"one")
        await production.raft.snapshot()
        copy = Member(production.id, f"127.0.0.1:{free_ports(1)[0]}", tmp_path / "copy", production.settings)
        shutil.copytree(production.directory / "snapshots", copy.directory / "snapshots")
        recover(copy, Configuration((Server(copy.id, copy.address),)))
        await copy.start()
        copy.elect()
        await copy.until(lambda now: now.state is State.LEADER)
        await copy.raft.apply(b"two")
        assert copy.journal.commands == [b"one", b"two"]
        for asked, named in ((production, copy), (copy, production)):
            with pytest.raises(
                ConfigurationError, match=rf"^{named.address} belongs to node1 of cluster one.*, not to"
            ):
                await asked.raft.add_voter(named.id, named.address)
        assert production.journal.commands == [b"one"]
        await copy.stop()


def recover(member: Member, configuration: Configuration) -> Configuration:
    """Recovers a stopped node. Returns its new configuration, and checks that no earlier one can come back."""
    member.open()
    try:
        recover_cluster(member.store, member.snapshots, configuration)
        entries = [member.store.entries(index, index, 0)[0] for index in member.store.configurations()]
        stored = [meta.configuration for meta in member.snapshots.list()]
        (found,) = {*stored, *(Configuration.decode(entry.data) for entry in entries)}
        return found
    finally:
        member.store.close()


@pytest.fixture
def remaining(tmp_path: Path) -> tuple[Member, Member]:
    """Two stopped nodes of a cluster that has lost its quorum, each with two snapshots and two configurations."""
    members = Member("nodeA", "a:1", tmp_path / "a"), Member("nodeB", "b:1", tmp_path / "b")
    configuration = Configuration((*(Server(each.id, each.address) for each in members), Server("lost", "c:1")), "one")
    for member in members:
        member.open()
        bootstrap_cluster(member.store, member.snapshots, configuration)
        entry = Entry(2, 1, EntryType.CONFIGURATION, configuration.encode())
        member.store.write(StoreWrite(entries=(entry, *commands(3, 9))))
        for index in (5, 7):
            member.snapshots.create(SnapshotMeta("", index, 1, configuration, 2, 0)).close()
        member.store.close()
    return members


def test_all_nodes_that_recover_have_the_same_new_configuration(remaining: tuple[Member, Member]) -> None:
    one, other = (recover(member, TWO) for member in remaining)
    assert one == other
    assert one.servers == TWO.servers
    assert re.fullmatch("one-[0-9a-f]{8}", one.cluster_id)


@pytest.mark.parametrize("store", [JournaledStore, FileSnapshotStore])
def test_a_recovery_that_is_repeated_after_a_crash_has_the_same_result(
    remaining: tuple[Member, Member], monkeypatch: pytest.MonkeyPatch, store: type
) -> None:
    """The crash follows the first change of the log, or of a snapshot."""
    name = "replace_configuration" + "s" * (store is JournaledStore)
    replace_configuration = getattr(store, name)

    def crash(*arguments: object) -> None:
        replace_configuration(*arguments)
        raise KeyboardInterrupt

    monkeypatch.setattr(store, name, crash)
    with pytest.raises(KeyboardInterrupt):
        recover(remaining[0], TWO)
    monkeypatch.undo()
    one, other = (recover(member, TWO) for member in remaining)
    assert one == other


def test_a_wrong_list_of_members_can_be_corrected(remaining: tuple[Member, Member]) -> None:
    wrong = recover(remaining[0], Configuration((*TWO.servers, Server("typo", "d:1"))))
    one, other = (recover(member, TWO) for member in remaining)
    assert one == other != wrong


def test_a_later_recovery_begins_another_cluster(remaining: tuple[Member, Member]) -> None:
    found = {"one"}
    lasts = size((9, 10), (9, 10, 11))
    for last in lasts:
        for member in remaining:
            found.add(recover(member, TWO).cluster_id)
            member.open()
            member.store.write(StoreWrite(entries=commands(last + 1, last + 1)))
            member.store.close()
    assert len(found) == len(lasts) + 1


def test_there_is_nothing_to_recover_on_an_empty_node(tmp_path: Path) -> None:
    """It may have voted."""
    store, snapshots = JournaledStore(tmp_path, "nodeA"), FileSnapshotStore(tmp_path)
    store.write(StoreWrite(hard_state=HardState(7)))
    with pytest.raises(RaftError, match="no initial state"):
        recover_cluster(store, snapshots, NODE_A)


def test_a_damaged_snapshot_is_state(tmp_path: Path) -> None:
    store, snapshots = JournaledStore(tmp_path, "nodeA"), FileSnapshotStore(tmp_path)
    snapshot_id = snapshots.create(SnapshotMeta("", 9, 1, NODE_A, 1, 0)).close().id
    (tmp_path / "snapshots" / snapshot_id / "meta.json").write_text("{")
    with pytest.raises(StorageError, match=rf"{snapshot_id}/meta\.json is corrupt: "):
        recover_cluster(store, snapshots, NODE_A)
    with pytest.raises(CantBootstrapError):
        bootstrap_cluster(store, snapshots, NODE_A)


def test_a_snapshot_that_a_later_version_reads_would_bring_the_old_members_back(
    remaining: tuple[Member, Member],
) -> None:
    newest = remaining[0].snapshots.list()[0]
    file = remaining[0].directory / "snapshots" / newest.id / "meta.json"
    file.write_text('{"Version": 2}')
    with pytest.raises(StorageError, match=f"^{file} has version 2, "):
        recover(remaining[0], TWO)


def test_peers_json_is_hashicorps(tmp_path: Path) -> None:
    path = tmp_path / "peers.json"
    path.write_text('[{"id": "a", "address": "h:1"}, {"id": "b", "address": "h:2", "non_voter": true}]')
    expected = Configuration((Server("a", "h:1"), Server("b", "h:2", Suffrage.NONVOTER)))
    assert read_peers_json(path) == expected


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_a_peers_json_may_begin_with_a_byte_order_mark(tmp_path: Path, encoding: str) -> None:
    path = tmp_path / "peers.json"
    path.write_text('[{"id": "nodeA", "address": "localhost:50051"}]', encoding)
    assert read_peers_json(path) == NODE_A


@pytest.mark.parametrize(
    ("content", "reason"),
    [
        (b"", "line 1 column 1"),
        (b'[{"id": "a",\n"address": "h:1",}]', "line 2 column "),
        (b"\xff", "is not valid UTF-8"),
        (b'[{"id": "a", "address": "h:1", "id": "b", "address": "h:2"}]', "'id' occurs twice"),
        pytest.param(b"[" * 100_000, "", id="deeply nested"),
        (b"{}", "Expected `array`, got `object`"),
        (b"[]", "need at least one voter"),
        (b'["h:1"]', "Expected `object`, got `str` - at `$[0]`"),
        (b'[{"id": "a", "address": "h:1"}, {"id": "b"}]', "missing required field `address` - at `$[1]`"),
        (b'[{"id": 1, "address": "h:1"}]', "Expected `str`, got `int` - at `$[0].id`"),
        (b'[{"id": "a", "address": "h:1", "nonvoter": true}]', "unknown field `nonvoter` - at `$[0]`"),
        (b'[{"id": "a", "address": "h:1", "non_voter": "no"}]', "Expected `bool`, got `str` - at `$[0].non_voter`"),
        (b'[{"id": "\\ud800", "address": "h:1"}]', "entry 1 is not printable"),
        (b'[{"id": "", "address": "h:1"}]', "empty ID"),
        (b'[{"id": "a", "address": "h:1"}, {"id": "a", "address": "h:2"}]', "found duplicate ID in configuration: a"),
        (b'[{"id": "a", "address": "h:1"}, {"id": "b", "address": "h:1"}]', "found duplicate address"),
        (b'[{"id": "a", "address": "h:1", "non_voter": true}]', "need at least one voter"),
    ],
)
def test_an_invalid_peers_json_is_refused_with_the_file_the_reason_and_the_valid_form(
    tmp_path: Path, content: bytes, reason: str
) -> None:
    path = tmp_path / "peers.json"
    path.write_bytes(content)
    with pytest.raises(ConfigurationError) as raised:
        read_peers_json(path)
    message = str(raised.value)
    assert message.startswith(f"{path}: ")
    assert reason in message
    assert message.endswith(
        '; expected a file like [{"id": "nodeA", "address": "localhost:50051", "non_voter": false}]'
    )


def test_a_peers_json_that_cannot_be_read_is_refused(tmp_path: Path) -> None:
    with pytest.raises(ConfigurationError, match=f"^cannot read {tmp_path}: Is a directory$"):
        read_peers_json(tmp_path)


async def test_a_node_refuses_a_log_that_begins_after_a_snapshot_that_is_not_there(tmp_path: Path) -> None:
    async with cluster(tmp_path / "c", 1) as members:
        node = members["node1"]
        for number in range(5):
            await node.raft.apply(b"%d" % number)
        await node.stop()
        node.open()
        node.store.write(StoreWrite(log_start=Position(3, 1)))
        node.store.close()
        broken = Member("node1", f"127.0.0.1:{free_ports(1)[0]}", node.directory)
        with pytest.raises(
            DamagedError,
            match="entries before the log, up to 3, are lost: their snapshot is missing; if a quorum",
        ):
            await broken.start()
        broken.store.close()


def test_each_recovery_advances_the_term_once(tmp_path):
    store, snapshots = JournaledStore(tmp_path, "nodeA"), FileSnapshotStore(tmp_path)
    bootstrap_cluster(store, snapshots, TWO)
    store.write(StoreWrite(hard_state=HardState(7, "b:1")))
    recover_cluster(store, snapshots, TWO)
    assert store.hard_state() == HardState(10**9 + 7, "")
    store.write(StoreWrite(hard_state=HardState(10**9 + 8, "b:1")))
    recover_cluster(store, snapshots, TWO)
    assert store.hard_state() == HardState(10**9 + 8, "b:1")
    store.write(StoreWrite(entries=commands(2, 2, 10**9 + 8)))
    recover_cluster(store, snapshots, TWO)
    assert store.hard_state() == HardState(2 * 10**9 + 8, "")
    store.close()
