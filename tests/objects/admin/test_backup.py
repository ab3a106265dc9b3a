"""Embedded nodes restore backups of their class."""

from collections import deque
from contextlib import closing

import pytest

from examples.classes.counter import Counter
from examples.classes.kv_store import KeyValueStore
from pyraft_lite.core.errors import RaftError
from pyraft_lite.locks import Locks
from pyraft_lite.storage import FileSnapshotStore
from pyraft_lite.storage.backups import open_backup
from pyraft_lite.testing import LocalCluster
from pyraft_lite.testing.processes import WAIT_TIMEOUT, free_ports
from tests.admin.test_backup import QUICK, run


def node(address, *, kind=Counter, **options):
    """Returns a node in this process."""
    timeouts = {} if "peers" in options else QUICK
    return kind.node(address, timeout=WAIT_TIMEOUT, **timeouts, **options)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with LocalCluster(Counter, tmp_path_factory.mktemp("cluster"), size=1) as cluster:
        yield cluster


@pytest.fixture
def saved(cluster, tmp_path):
    """A backup, and the value in it."""
    file = tmp_path / "counter.backup"
    with Counter.connect(cluster.addresses) as counter:
        value = counter.add()
        assert run(cluster.addresses, "backup", file).endswith("\n0")
    return file, value


@pytest.fixture
def address():
    return f"127.0.0.1:{free_ports(1)[0]}"


def test_each_restore_of_a_backup_issues_higher_tokens(address, tmp_path):
    file = tmp_path / "saved"
    with node(address, data=tmp_path / "lost", bootstrap=True, kind=Locks) as locks:
        tokens = [locks.acquire("before the backup")]
        assert run(address, "backup", file).endswith("\n0")
        tokens += [locks.acquire(f"{number}") for number in range(5)]
    for name in ("first", "second"):
        with node(address, data=tmp_path / name, restore=file, kind=Locks) as locks:
            assert locks.holder("before the backup") == tokens[0]
            tokens += [locks.acquire(f"{number}") for number in range(5)]
    assert tokens == sorted({*tokens})
    assert tokens[-1] < 2**53


def test_a_backup_of_another_program_leaves_the_node_empty(saved, address, tmp_path):
    file, value = saved
    snapshots = FileSnapshotStore(tmp_path / "words")
    with open_backup(file) as (meta, _), closing(snapshots.create(meta)) as sink:
        sink.write(b"eight\nnine\n")
    words = tmp_path / "words/snapshots" / snapshots.list()[0].id
    data = tmp_path / "a"
    with pytest.raises(RaftError, match="not of a replicated class: start the program that wrote it"):
        node(address, data=data, restore=words).__enter__()
    with pytest.raises(RaftError, match="has the field KeyValueStore"):
        KeyValueStore.node(address, data=data, restore=file).__enter__()
    with node(address, data=data, restore=file) as counter:
        assert counter.read() == value


def test_calls_fail_once_a_restoring_node_has_met_a_cluster(cluster, saved, address, tmp_path):
    restored = node(address, data=tmp_path / "a", peers=f"{address},{cluster.addresses}", restore=saved[0])
    reason = r"cannot bootstrap a cluster with .*counter\.backup: 127.* has one; to replace"
    with pytest.raises(RaftError, match=reason), restored as counter, pytest.raises(RuntimeError, match=reason):
        deque(iter(counter.read, None), maxlen=0)  # Until the node has met the others.
    assert not [*(tmp_path / "a/snapshots").iterdir()]
