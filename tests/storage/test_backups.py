"""A backup is private, and only a complete one is restored. ``tests/admin`` has the commands that use backups."""

import sqlite3
from contextlib import closing

import pytest

from pyraft_lite.core.configuration import Configuration
from pyraft_lite.core.errors import StorageError
from pyraft_lite.core.messages import SnapshotMeta
from pyraft_lite.storage.backups import open_backup, open_restore_source, write_backup

META = SnapshotMeta("1-2-1000", 2, 1, Configuration(), 1, 0)


def test_only_the_owner_can_read_a_backup(tmp_path):
    write_backup(tmp_path / "backup", META, b"state")
    assert [(file.name, file.stat().st_mode & 0o777) for file in tmp_path.iterdir()] == [("backup", 0o600)]


def test_a_backup_with_a_changed_state_is_rejected(tmp_path):
    write_backup(backup := tmp_path / "backup", META, b"ten apples")
    backup.write_bytes(backup.read_bytes().replace(b"ten apples", b"two apples"))
    with pytest.raises(StorageError, match="its checksum is"), open_backup(backup):
        pass


def test_a_database_is_restored_only_once_its_wal_is_empty(tmp_path):
    with closing(sqlite3.connect(file := tmp_path / "shop.db", autocommit=True)) as db:
        db.executescript("PRAGMA journal_mode = WAL; CREATE TABLE items (name)")
        with (
            pytest.raises(StorageError, match="is incomplete without"),
            open_restore_source(file, accepts_database=True),
        ):
            pass
        db.execute("PRAGMA wal_checkpoint(TRUNCATE)")
        with open_restore_source(file, accepts_database=True) as (meta, state):
            assert (meta.index, state.read()) == (0, file.read_bytes())
