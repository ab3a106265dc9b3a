"""A store creates its directory with mode 0700, and refuses an unusable one."""

import os
import stat
import subprocess
import sys
from pathlib import Path

import pytest
from click.testing import CliRunner

from pyraft_lite.admin import raftadmin
from pyraft_lite.core.errors import DamagedError, StorageError
from pyraft_lite.storage import FileSnapshotStore, JournaledStore, files
from tests.support.platforms import needs_linux


def mode(path: Path) -> int:
    return stat.S_IMODE(path.stat().st_mode)


@needs_linux("a lock file in memory")
def test_created_files_and_directories_are_private(tmp_path: Path) -> None:
    directory = tmp_path / "data" / "nodeA"
    JournaledStore(directory, "A").close()
    FileSnapshotStore(directory)
    assert [mode(path) for path in (directory.parent, directory, directory / "snapshots")] == [0o700] * 3
    assert {path.name: mode(path) for path in directory.iterdir() if path.is_file()} == {
        "LOCK": 0o600,
        "data.mdb": 0o600,
        "journal": 0o600,
    }


def test_a_directory_that_exists_keeps_its_mode(tmp_path: Path) -> None:
    tmp_path.chmod(0o750)
    JournaledStore(tmp_path, "A").close()
    assert mode(tmp_path) == 0o750


@pytest.mark.parametrize("below", ["", "nodeA", "data/nodeA"])
def test_a_file_in_the_place_of_the_directory_or_one_above_is_refused(tmp_path: Path, below: str) -> None:
    file = tmp_path / "file"
    file.write_text("precious")
    directory = file / below
    with pytest.raises(StorageError, match=f"^cannot use {directory} as data directory: Not a directory$"):
        JournaledStore(directory, "A")
    assert file.read_text() == "precious"


def test_a_directory_that_another_process_makes_at_the_same_time_is_taken(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    exists = Path.exists

    def made_meanwhile(path: Path) -> bool:
        before = exists(path)
        if path == tmp_path / "data" and not before:
            path.mkdir()
        return before

    monkeypatch.setattr(Path, "exists", made_meanwhile)
    JournaledStore(tmp_path / "data" / "nodeA", "A").close()


def test_a_link_to_a_directory_is_followed(tmp_path: Path) -> None:
    disk, link = tmp_path / "disk", tmp_path / "link"
    disk.mkdir()
    link.symlink_to(disk)
    JournaledStore(link, "A").close()
    assert (disk / "data.mdb").exists()


def test_a_link_to_nowhere_is_refused(tmp_path: Path) -> None:
    link = tmp_path / "link"
    link.symlink_to(tmp_path / "gone")
    for directory in (link, link / "nodeA"):
        with pytest.raises(StorageError, match=f"as data directory: {link} is a symbolic link to {tmp_path}/gone, "):
            JournaledStore(directory, "A")
    assert not (tmp_path / "gone").exists()


@pytest.mark.parametrize("name", ["data.mdb", "journal", "snapshots"])
def test_a_link_to_a_missing_volume_is_not_corruption(tmp_path: Path, name: str) -> None:
    node = tmp_path / "node"
    JournaledStore(node, "A").close()
    (node / name).unlink(missing_ok=True)
    (node / name).symlink_to(tmp_path / "gone")
    problem = f"{node / name} is a symbolic link to {tmp_path}/gone, which does not exist: mount its volume"
    with pytest.raises(StorageError, match=problem) as caught:
        FileSnapshotStore(node) if name == "snapshots" else JournaledStore(node, "A")
    assert not isinstance(caught.value, DamagedError)
    assert problem in CliRunner().invoke(raftadmin.main, [str(node), "check"]).output


def test_a_linked_database_is_refused_until_it_is_moved_back(tmp_path: Path) -> None:
    file = tmp_path / "node/data.mdb"
    JournaledStore(file.parent, "A").close()
    target = file.rename(tmp_path / "elsewhere")
    file.symlink_to(target)
    with pytest.raises(StorageError, match=f"^{file} is a symbolic link to {target}, .* move the target back"):
        JournaledStore(file.parent, "A")
    assert file.readlink() == target
    target.rename(file)
    JournaledStore(file.parent, "A").close()


def test_a_directory_in_use_is_refused_until_its_process_is_killed(tmp_path: Path) -> None:
    script = "import pathlib, sys; from pyraft_lite.storage import JournaledStore\n"
    script += "store = JournaledStore(pathlib.Path(sys.argv[1]), 'A'); print('open', flush=True); sys.stdin.read()"
    arguments = [sys.executable, "-c", script, str(tmp_path)]
    with subprocess.Popen(arguments, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        assert holder.stdout is not None
        assert holder.stdout.readline() == b"open\n"
        with pytest.raises(StorageError, match=f"^{tmp_path} is in use by process {holder.pid}$"):
            JournaledStore(tmp_path, "A")
        holder.kill()
    store = JournaledStore(tmp_path, "A")
    with pytest.raises(StorageError, match=f"^{tmp_path} is in use by process {os.getpid()}$"):
        JournaledStore(tmp_path, "A")
    store.close()


def test_a_refused_directory_is_not_in_use(tmp_path: Path) -> None:
    (tmp_path / "data.mdb").mkdir()
    with pytest.raises(StorageError, match=f"cannot use {tmp_path}/data.mdb: "):
        JournaledStore(tmp_path, "A")
    (tmp_path / "data.mdb").rmdir()
    JournaledStore(tmp_path, "A").close()


def test_a_directory_may_have_any_name(tmp_path: Path) -> None:
    """Even one that is not UTF-8."""
    for _ in range(2):
        JournaledStore(tmp_path / os.fsdecode(b"\xff \xc3\xbc"), "A").close()


def test_the_names_of_new_directories_are_durable(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    synced = []
    monkeypatch.setattr(files, "sync_directory", synced.append)
    files.make_directory(tmp_path / "data/node")
    assert synced == [tmp_path, tmp_path / "data"]


def test_a_closed_store_leaves_no_descriptor(tmp_path: Path) -> None:
    before = len(os.listdir("/dev/fd"))
    JournaledStore(tmp_path, "A").close()
    assert len(os.listdir("/dev/fd")) <= before  # The garbage collector may close those of other tests.
