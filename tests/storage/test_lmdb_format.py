"""data.mdb has the format of LMDB 0.9, which every supported version of lmdb reads."""

import os
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import lmdb
import pytest

from pyraft_lite.core.effects import StoreWrite
from pyraft_lite.core.errors import DamagedError, StorageError
from pyraft_lite.storage import JournaledStore, rewrite_database
from tests.storage.store_model import commands

HAS_BOTH_FORMATS = hasattr(lmdb.Environment, "lib_version")
needs_both_formats = pytest.mark.skipif(not HAS_BOTH_FORMATS, reason="this lmdb has only one format")

START = """
import sys
from pathlib import Path
from pyraft_lite.storage import JournaledStore
JournaledStore(Path(sys.argv[1]), "A").close()
"""

# The first page of a file of LMDB 1.0: its header, the magic number and the data version.
NEWER_HEADER = bytes.fromhex("00000000 00000000 00000000 00000000 00000800 00000000 dec0efbe 03000000")


def major_version(directory: Path) -> int:
    with lmdb.open(str(directory / "data.mdb"), subdir=False, readonly=True, lock=False) as env:
        return env.lib_version()[0]


@needs_both_formats
def test_the_default_of_the_application_does_not_change_the_format(tmp_path):
    environment = os.environ | {"LMDB_DEFAULT_LIB_VERSION": "1"}  # lmdb reads it when it is imported.
    for start in ("first", "second"):
        subprocess.run([sys.executable, "-c", START, tmp_path], env=environment, check=True)
        assert major_version(tmp_path) == 0, start


def test_a_start_touches_no_freed_memory(tmp_path):
    """Only an older lmdb fails this test: run .ci/run lowest."""
    environment = os.environ | {"PYTHONMALLOC": "malloc_debug"}
    for start in ("first", "second"):
        assert subprocess.run([sys.executable, "-c", START, tmp_path], env=environment).returncode == 0, start


@needs_both_formats
def test_a_start_converts_the_newer_format_back(tmp_path, monkeypatch):
    entries = commands(1, 2000)
    with monkeypatch.context() as patch:
        patch.setitem(rewrite_database.NEW_FILE_OPTIONS, "lib_version", 1)
        with closing(JournaledStore(tmp_path, "A")) as store:
            store.write(StoreWrite(entries=entries[:-1]))
            store.write(StoreWrite(entries=entries[-1:]))  # This one stays in the journal.
    assert major_version(tmp_path) == 1
    with closing(JournaledStore(tmp_path, "A")) as store:
        assert [*store.entries(1, 1999, 1 << 30), *store.entries(2000, 2000, 0)] == [*entries]
    assert major_version(tmp_path) == 0


@pytest.mark.skipif(HAS_BOTH_FORMATS, reason="needs an older lmdb: run .ci/run lowest")
def test_an_older_lmdb_does_not_take_the_newer_format_for_corruption(tmp_path):
    (tmp_path / "data.mdb").write_bytes(NEWER_HEADER.ljust(8192, b"\0"))
    with pytest.raises(StorageError, match="start the node once with lmdb 3") as caught:
        JournaledStore(tmp_path, "A")
    assert not isinstance(caught.value, DamagedError)
