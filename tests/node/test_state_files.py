"""A cluster starts from the bytes that ``persist`` writes, and ``raftadmin extract`` returns them."""

import gzip
import io
import subprocess
import sys
import tarfile
from dataclasses import replace

import pytest

from pyraft_lite import Deduplicated, Entry, EntryType
from pyraft_lite.core.configuration import Configuration, Server
from pyraft_lite.core.effects import RestoreBackup
from pyraft_lite.core.errors import RaftError, StorageError
from pyraft_lite.core.events import StagedBackup
from pyraft_lite.core.messages import SnapshotMeta
from pyraft_lite.core.recovery import restored_id
from pyraft_lite.runtime.bootstrap import store_backup
from pyraft_lite.storage import FileSnapshotStore, JournaledStore
from pyraft_lite.storage.backups import open_restore_source, stale_note, write_backup
from tests.node.test_disk_fsm import options  # noqa: F401
from tests.runtime.test_deduplicated import stored
from tests.runtime.test_deduplicated_database import InMemory, Raw, play
from tests.support.lmdb_fsm import SIZES, LmdbFSM

STATE = SIZES.pack(1, 2) + b"kxy"


@pytest.fixture
def importing(options, tmp_path):  # noqa: F811
    (tmp_path / "rows").write_bytes(STATE)
    return replace(options, bootstrap=False, restore=tmp_path / "rows", restore_format="state")


def backup_of(path, state):
    write_backup(path, SnapshotMeta("2-5-1800000000000", 5, 2, Configuration(), 1, 0), state)
    return path


def extract(*arguments):
    command = [sys.executable, "-c", "from pyraft_lite.admin.raftadmin import main; main()", *map(str, arguments)]
    return subprocess.run(command, capture_output=True, timeout=60)


@pytest.mark.parametrize("wrap", [lambda fsm: fsm, Deduplicated], ids=["bare", "wrapped"])
@pytest.mark.parametrize("kind", [InMemory, LmdbFSM])
async def test_an_import_is_the_first_state_and_happens_once(importing, kind, wrap):
    assert await play(importing, wrap(kind()), "a") == ([3], b"xya")
    assert await play(importing, wrap(kind()), "") == ([], b"xya")


async def test_an_import_must_be_explicit(importing):
    with pytest.raises(StorageError, match=r"rows is not a backup, or is corrupt.*add --restore_format state"):
        await play(replace(importing, restore_format="backup"), Raw(), "")


async def test_an_import_needs_its_file(importing):
    with pytest.raises(RaftError, match="without --restore FILE"):
        await play(replace(importing, restore=None, bootstrap=True), Raw(), "")


@pytest.mark.parametrize(
    "change",
    [bytes, gzip.compress, lambda data: data[:600], lambda data: stale_note("old") + data],
    ids=["intact", "compressed", "truncated", "stale"],
)
async def test_a_backup_is_not_imported_as_a_state(importing, change):
    importing.restore.write_bytes(change(backup_of(importing.restore, STATE).read_bytes()))
    with pytest.raises(StorageError, match="rows is a backup, not a plain state: omit --restore_format"):
        await play(importing, Raw(), "")


async def test_a_state_may_be_any_other_archive(importing):
    with tarfile.open(importing.restore, "w:gz") as archive:
        archive.addfile(tarfile.TarInfo("meta.json"), io.BytesIO())
    assert await play(importing, Raw(), "") == ([], importing.restore.read_bytes())


@pytest.mark.parametrize("kind", [InMemory, LmdbFSM])
async def test_a_failed_import_names_the_file_and_can_be_repeated(importing, kind):
    class Failing(kind):
        def restore(self, *arguments):
            super().restore(*arguments)
            raise ValueError("row 7 is invalid")

    with pytest.raises(RaftError, match=f"restore {importing.restore}.*row 7 is invalid"):
        await play(importing, Deduplicated(Failing()), "")
    assert await play(importing, Deduplicated(kind()), "") == ([], b"xy")


def interrupt(importing):
    """Leaves the files of a node that was killed while its state machine read the import."""
    with open_restore_source(importing.restore, accepts_database=False, is_state=True) as (meta, _):
        backup = StagedBackup(str(importing.restore), restored_id(meta), is_state=True)
    JournaledStore(importing.directory, "a").close()
    members = Configuration((Server("a", importing.listen),), cluster_id=f"{backup.id}-01234567")
    store_backup(RestoreBackup(backup=backup, members=members), FileSnapshotStore(importing.directory, 2))


@pytest.mark.parametrize("kind", [InMemory, LmdbFSM])
@pytest.mark.essential
async def test_an_interrupted_import_never_stands_in_for_a_changed_file(importing, kind):
    interrupt(importing)
    importing.restore.write_bytes(STATE.replace(b"xy", b"xz"))
    with pytest.raises(RaftError, match=r"interrupted restore of different data than \S+rows has now: .* move"):
        await play(importing, Deduplicated(kind()), "")
    importing.restore.unlink()
    importing.restore.mkdir()
    with pytest.raises(RaftError, match=r"interrupted restore, and the file to restore is unusable.* omit --restore"):
        await play(importing, Deduplicated(kind()), "")
    importing.restore.rmdir()
    importing.restore.write_bytes(STATE)
    assert await play(importing, Deduplicated(kind()), "") == ([], b"xy")
    importing.restore.write_bytes(b"")
    assert await play(importing, Deduplicated(kind()), "") == ([], b"xy")


@pytest.mark.parametrize("has_flag", [True, False])
async def test_an_interrupted_import_of_a_bad_file_says_how_to_start_over(importing, has_flag):
    importing.restore.write_bytes(STATE + b"!")
    interrupt(importing)
    with pytest.raises(RaftError, match=r"failed to restore .* holds an interrupted restore, .* with --restore"):
        await play(importing if has_flag else replace(importing, restore=None), LmdbFSM(), "")
    importing.directory.rename(importing.directory.with_name("aside"))
    importing.restore.write_bytes(STATE)
    assert await play(importing, Deduplicated(LmdbFSM()), "") == ([], b"xy")


@pytest.mark.parametrize("request_id", [b"", b"id"])
def test_extract_writes_only_the_output_of_persist(tmp_path, request_id):
    fsm = Deduplicated(InMemory())
    fsm.apply(Entry(1, 1, EntryType.COMMAND, b"k=xy", request_id))
    backup, file = backup_of(tmp_path / "backup", stored(fsm.snapshot())), tmp_path / "rows"
    assert extract(backup, "extract", file).returncode == 0
    assert (file.read_bytes(), file.stat().st_mode & 0o777) == (STATE, 0o600)
    backup.write_bytes(gzip.compress(backup.read_bytes()))
    assert extract(backup, "extract", "-").stdout == STATE


def test_extract_overwrites_nothing_and_rejects_a_corrupt_backup(tmp_path):
    backup = backup_of(tmp_path / "backup", STATE)
    assert b"backup exists: choose a new file" in extract(backup, "extract", backup).stderr
    assert b"needs the path of a backup" in extract("localhost:1", "extract", "-").stderr
    backup.write_bytes(backup.read_bytes().replace(b"kxy", b"kxz"))
    assert extract(backup, "extract", tmp_path / "rows").returncode == 1
    assert list(tmp_path.iterdir()) == [backup]
