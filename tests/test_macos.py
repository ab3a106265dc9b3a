"""Clients and nodes work on macOS, which lacks some functions of Linux."""

import errno
import fcntl
import os
import pkgutil
import re
import select
import selectors
import socket
import subprocess
import sys
import time
from asyncio import unix_events
from contextlib import closing
from pathlib import Path

import pytest
import uvloop
from click.testing import CliRunner

from tests.support.programs import TIMEOUT

LACKING = {
    socket: "TCP_KEEPIDLE TCP_USER_TIMEOUT TCP_INFO TCP_QUICKACK TCP_CORK SO_DOMAIN SO_PROTOCOL SOCK_CLOEXEC",
    os: "fdatasync posix_fallocate posix_fadvise sched_getaffinity pipe2 memfd_create waitid O_TMPFILE O_DIRECT",
    select: "epoll",
    time: "CLOCK_BOOTTIME",
}
LOADED = (selectors, subprocess, unix_events, uvloop)
"""What chooses its functions when it is loaded."""


def test_a_node_and_its_clients_need_only_what_macos_has(tmp_path: Path) -> None:
    subprocess.run([sys.executable, "-m", "tests.test_macos", tmp_path], check=True, timeout=TIMEOUT)


@pytest.fixture
def full_syncs(monkeypatch):
    """Emulates F_FULLFSYNC. Returns the names of the files that got it, and the errors that it raises next."""
    names, errors = [], []

    def control(descriptor, operation):
        assert operation == fcntl.F_FULLFSYNC
        if errors:
            raise OSError(errors[0], os.strerror(errors.pop(0)))
        names.append(Path(f"/proc/self/fd/{descriptor}").resolve().name)

    monkeypatch.setattr(fcntl, "F_FULLFSYNC", 51, raising=False)
    monkeypatch.setattr(fcntl, "fcntl", control)
    return names, errors


def test_the_journal_and_snapshots_flush_the_cache_of_the_drive(tmp_path, full_syncs):
    from pyraft_lite.core.configuration import Configuration
    from pyraft_lite.core.messages import SnapshotMeta
    from pyraft_lite.storage import FileSnapshotStore
    from pyraft_lite.storage.journal import Journal

    names, _ = full_syncs
    with closing(Journal(tmp_path / "journal")) as journal:
        journal.restart(bytes(16))
        assert names == ["journal.new", tmp_path.name]
        journal.append(b"record")
        assert names[2:] == ["journal"]
    sink = FileSnapshotStore(tmp_path).create(SnapshotMeta("", 1, 1, Configuration(), 0, 0))
    names.clear()
    meta = sink.close()
    assert names == ["state.bin", "meta.json", f"{meta.id}.tmp", "snapshots"]


def test_a_failed_flush_fails_the_write_unless_the_file_system_lacks_it(tmp_path, full_syncs):
    from pyraft_lite.core.errors import StorageError
    from pyraft_lite.storage.journal import Journal

    _, errors = full_syncs
    with closing(Journal(tmp_path / "journal")) as journal:
        errors += [errno.ENOTSUP, errno.EIO]
        journal.append(b"record")
        with pytest.raises(StorageError, match="journal: Input/output error"):
            journal.append(b"record")


def test_every_fsync_goes_through_the_function_that_knows_macos():
    source = Path(__file__).parents[1] / "src"
    callers = [file.name for file in source.rglob("*.py") if re.search(r"\bf(data)?sync\(", file.read_text())]
    assert callers == ["files.py"]


def main(data: Path) -> None:
    for module, names in LACKING.items():
        for name in names.split():
            if hasattr(module, name):
                delattr(module, name)
    os.process_cpu_count = os.cpu_count  # As on macOS. From Python 3.13, that of Linux calls sched_getaffinity.

    import grpc_lite
    import pyraft_lite

    for package in (grpc_lite, pyraft_lite):
        for found in pkgutil.walk_packages(package.__path__, package.__name__ + "."):
            if not found.name.startswith("pyraft_lite.node.http"):
                __import__(found.name)
    from examples.counter import Counter
    from pyraft_lite.admin import raftadmin
    from pyraft_lite.testing import LocalCluster
    from pyraft_lite.testing.processes import free_ports

    sys.platform = "darwin"
    address = f"127.0.0.1:{free_ports(1)[0]}"
    with Counter.node(address, data=data / "first", bootstrap=True), Counter.connect(address) as counter:
        counter.add()
        assert CliRunner().invoke(raftadmin.main, [address, "backup", str(data / "backup")]).exit_code == 0
    with Counter.node(address, data=data / "second", restore=data / "backup") as counter:
        assert counter.add() == 2
    with LocalCluster(Counter, data / "third", size=1) as cluster:
        (name,) = cluster.nodes
        cluster.pause(name)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
