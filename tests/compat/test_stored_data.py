"""The data directories, backups and secrets of all releases open intact. ``record.py`` records a new release."""

import json
import shutil
from contextlib import ExitStack, closing
from functools import partial
from importlib import import_module
from pathlib import Path
from uuid import UUID

import pytest

from pyraft_lite import idempotency_key
from pyraft_lite.locks import Locks
from pyraft_lite.objects.hosting.workers.board import Board
from pyraft_lite.storage import JournaledStore
from pyraft_lite.store import Store
from pyraft_lite.testing import LocalCluster
from pyraft_lite.testing.processes import free_ports
from tests.compat.recorded import (
    ADDRESS,
    HOLDER,
    IN_DATABASE,
    IN_JOURNAL,
    IN_SNAPSHOT,
    STORED,
    WAITERS,
    WORDS,
    at_recorded_address,
    increment,
    object_cluster,
    releases,
    sqlite_cluster,
)
from tests.e2e.harness import ALONE
from tests.support.archives import unpack
from tests.support.example_cluster import ExampleCluster
from tests.support.platforms import needs_loopback_range
from tests.support.programs import run_program


@releases("words.tar.xz")
def test_words_are_still_there(tmp_path: Path, file: Path) -> None:
    unpack(file, tmp_path)
    with ExampleCluster(tmp_path, ["a"], ALONE) as cluster:
        for _ in range(2):
            cluster.start("a")
            cluster.leader()
            cluster.operate("a", "Barrier")
            assert cluster.words("a") == [*WORDS]
            cluster.kill("a")


@releases("locks.tar.xz")
def test_the_commit_file_counts_beside_its_disk_id(tmp_path, file):
    """A node silently ignores a commit file whose checksum does not match, and that checksum covers the disk id."""
    unpack(file, tmp_path)
    with closing(JournaledStore(tmp_path / "a", ADDRESS)) as store:
        assert 0 < store.commit_file.read().index <= store.last_index()


@needs_loopback_range
@at_recorded_address
@releases("values.tar.xz")
async def test_a_replicated_class_runs_with_its_data(tmp_path: Path, file: Path) -> None:
    unpack(file, tmp_path)
    kind = import_module(f"tests.compat.releases.{file.parent.name}.kv_store").KeyValueStore
    for _ in range(2):
        with object_cluster(kind, tmp_path):
            async with kind.connect(ADDRESS) as store:
                found = [await store.get(key) for key in ("snapshot", "database", "journal")]
                assert found == [IN_SNAPSHOT, IN_DATABASE, IN_JOURNAL]
                assert await store.compare_and_set("new", None, "value") != await store.compare_and_set("new", None, "")
                await store.delete("new")


@releases("throwaway.secret")
def test_a_secret_still_secures_a_node(tmp_path, monkeypatch, file):
    monkeypatch.setenv("RAFT_TLS_SECRET", file.read_text())
    address = f"localhost:{free_ports(1)[0]}"
    with Store.node(address, data=tmp_path, peers=address) as node:
        node.set("key", 1)
        monkeypatch.delenv("RAFT_TLS_SECRET")
        with Store.connect(address, tls_secret_file=file) as store:
            assert store.get("key") == 1


def reminders_of(file):
    """Returns the class with a timer of the release that recorded ``file``."""
    return import_module(f"tests.compat.releases.{file.parent.name}.reminders").Reminders


def check_reminders(cluster, sent):
    """Checks that the timer has sent each reminder once, that it still runs, and that new ids are higher."""
    with cluster.kind.connect(cluster.addresses, timeout=30) as client:
        cluster.wait_for(lambda: len(client.outbox()) >= len(sent), "the timer has run")
        assert client.outbox() == sent
        waiting = client.waiting()
        assert [*waiting] == ["never"]
        assert client.add("new") > waiting["never"]
        cluster.wait_for(lambda: client.outbox() == [*sent, "new"], "the timer has run again")


@needs_loopback_range
@at_recorded_address
@releases("reminders.tar.xz")
def test_a_timer_continues_with_its_data(tmp_path, file):
    unpack(file, tmp_path)
    for sent in (["snapshot", "log", "overdue"], ["snapshot", "log", "overdue", "new"]):
        with object_cluster(reminders_of(file), tmp_path) as cluster:
            check_reminders(cluster, sent)


@needs_loopback_range
@at_recorded_address
@releases("locks.tar.xz")
def test_a_lock_keeps_its_holder_and_the_order_of_its_waiters(tmp_path, file):
    unpack(file, tmp_path)
    with object_cluster(Locks, tmp_path) as cluster, Locks.connect(ADDRESS, timeout=30) as locks:
        cluster.wait_for(lambda: locks.token("abandoned", WAITERS[0]), "the abandoned lock has expired")
        tokens = []
        for client in (HOLDER, *WAITERS):
            tokens.append(locks.token("stock", client))
            assert locks.release("stock", tokens[-1])
        with locks.hold("stock") as token:
            tokens.append(token)
        assert tokens == sorted(set(tokens))


@needs_loopback_range
@at_recorded_address
@releases("store.tar.xz")
def test_the_store_keeps_its_values_and_their_expiry(tmp_path, file):
    unpack(file, tmp_path)
    with object_cluster(Store, tmp_path) as cluster, Store.connect(ADDRESS, timeout=30) as store:
        cluster.wait_for(lambda: store.get("log/expired") is None, "the last key has expired")
        for place in ("snapshot", "log"):
            assert store.page(place).items == {f"{place}/counter": 3, f"{place}/value": STORED}


@needs_loopback_range
@at_recorded_address
@releases("workers.tar.xz")
def test_workers_continue_with_the_files_of_killed_workers(tmp_path, file):
    unpack(file, tmp_path)
    data = tmp_path / "a"
    with closing(Board(data / "workers/board")) as board:
        acknowledged = board.acknowledged()
    join = partial(reminders_of(file).node, ADDRESS, data=data, peers=ADDRESS, timeout=30)
    with join() as host, join() as worker:
        indexes = host.waiting()
        assert [*indexes] == ["host", "worker"]
        assert worker.waiting() == indexes
        assert acknowledged == indexes["worker"]


def orders_of(file):
    """Returns the module of the release that recorded ``file``, and the ids of its orders by name."""
    ids = json.loads(file.with_name("orders.json").read_text())
    return import_module(f"tests.compat.releases.{file.parent.name}.orders"), {x: UUID(ids[x]) for x in ids}


@needs_loopback_range
@at_recorded_address
@releases("orders.tar.xz")
def test_exact_values_and_generated_ids_survive_in_the_snapshot_and_the_log(tmp_path, file):
    unpack(file, tmp_path)
    module, ids = orders_of(file)
    with object_cluster(module.Shop, tmp_path), module.Orders.connect(ADDRESS, timeout=30) as client:
        assert repr(client.placed()) == repr(({ids[name]: module.Order(name=name) for name in ids}, 2))


@releases("orders.backup")
def test_idempotency_keys_keep_their_responses(file):
    module, ids = orders_of(file)
    with module.Shop.in_memory(clock=lambda: 0, restore=file) as shop:  # The keys expire a day after the recording.
        with idempotency_key("placed"):
            assert shop.place(module.Order(name="snapshot")) == ids["snapshot"]
        with idempotency_key("rejected"), pytest.raises(module.DuplicateError) as raised:
            shop.place(module.Order(name="snapshot"))
        assert raised.value.order == "snapshot"


@releases("backup.tar")
def test_a_backup_is_restored(tmp_path, file):
    cluster = LocalCluster(reminders_of(file), tmp_path, size=1)
    cluster.flags = ALONE
    with ExitStack() as stack:
        stack.push(cluster)  # Entering it would bootstrap an empty cluster.
        for sent in (["snapshot"], ["snapshot", "new"]):  # The second start ignores the flag.
            cluster.start("a", "--restore", str(file))
            check_reminders(cluster, sent)
            cluster.kill("a")


@needs_loopback_range
@at_recorded_address
@releases("restored.tar.xz")
def test_a_restored_cluster_admits_an_empty_node_with_the_same_backup(tmp_path, file):
    unpack(file, tmp_path)
    cluster = LocalCluster(reminders_of(file), tmp_path, size=2)
    cluster.nodes["a"].address = ADDRESS
    flags = "--restore", str(file.with_name("backup.tar")), "--peers", cluster.addresses
    with ExitStack() as stack:
        stack.push(cluster)
        for name in cluster.nodes:
            cluster.start(name, *flags)
        check_reminders(cluster, ["snapshot", "restored"])
        cluster.wait_until_equal()


@releases("backup.tar")
def test_raftadmin_checks_a_backup_and_the_data_of_nodes(tmp_path, file):
    paths = [file]
    for archive in sorted(file.parent.glob("*.tar.xz")):
        unpack(archive, tmp_path / archive.name)
        paths.append(tmp_path / archive.name / "a")
    for path in paths:
        result = run_program("raftadmin", str(path), "check")
        assert result.returncode == 0, result.stderr
        assert "  member: " in result.stdout


@needs_loopback_range
@at_recorded_address
@releases("sqlite.tar.xz")
@pytest.mark.parametrize("has_database", [True, False])
def test_a_disk_fsm_resumes_or_rebuilds_its_database(tmp_path, file, has_database):
    unpack(file, tmp_path)
    if not has_database:
        shutil.rmtree(tmp_path / "a/disk-fsm")
    for expected in (3, 4):
        with sqlite_cluster(file.parent, tmp_path):
            assert increment(file.parent) == expected
