"""A store works in a small address space, or names the limit to raise."""

import logging
import mmap
import resource
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from pyraft_lite.core.effects import StoreWrite
from pyraft_lite.core.entry import Position
from pyraft_lite.core.errors import StorageError
from pyraft_lite.storage import JournaledStore, database_file
from tests.storage.store_model import commands
from tests.support.platforms import needs_linux

MIB, GIB = 1 << 20, 1 << 30


def limit_address_space(size):
    resource.setrlimit(resource.RLIMIT_AS, (size, size))


def append_mebibytes(store, count):
    entries = commands(store.last_index() + 1, store.last_index() + count)
    store.write(StoreWrite(entries=tuple(entry._replace(data=bytes(MIB)) for entry in entries)))


def restart(directory, limit):
    limit_address_space(int(limit))
    for number in range(3):
        with closing(JournaledStore(directory, "a")) as store:
            assert store.has_room()
            assert store.last_index() == 3 * number
            append_mebibytes(store, 3)


def open_in_crowded_address_space(directory):
    limit_address_space(64 * GIB)
    with mmap.mmap(-1, 60 * GIB, mmap.MAP_PRIVATE, prot=0), closing(JournaledStore(directory, "a")) as store:
        append_mebibytes(store, 1)


@needs_linux("RLIMIT_AS")
@pytest.mark.parametrize("case", [f"restart {GIB}", f"restart {512 * GIB}", "open_in_crowded_address_space"])
def test_a_process_with_a_limit_passes_without_warnings(case, tmp_path):
    command = [sys.executable, "-m", "tests.storage.test_address_space", tmp_path, *case.split()]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=100)
    assert (ended.returncode, ended.stderr) == (0, "")


def test_a_half_full_map_has_no_room_until_the_log_is_compacted(tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(database_file, "MAX_MAP_BYTES", 80 * MIB)
    with closing(JournaledStore(tmp_path, "a")) as store:
        while store.has_room():
            append_mebibytes(store, 5)
        assert not store.has_room()
        (warning,) = [each.message for each in caplog.records if each.levelno == logging.WARNING]
        assert "data.mdb is at its limit of 40 MiB: raise the limit on the address space" in warning
        with pytest.raises(StorageError, match=r"MDB_MAP_FULL.*ulimit -v"):
            append_mebibytes(store, 60)
        store.write(StoreWrite(log_start=Position(store.last_index(), 1)))
        assert store.has_room()


if __name__ == "__main__":
    globals()[sys.argv[2]](Path(sys.argv[1]), *sys.argv[3:])
