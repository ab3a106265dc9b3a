"""A database returns its free space, even if ``configure`` turns the WAL on."""

import shutil

import pytest

from tests.sqlite.stores import opened, rows, store_of

NOTES = "CREATE TABLE notes (text); INSERT INTO notes (rowid, text) VALUES (7, 'kept')"


def store_with_wal():
    return store_of(print, NOTES, configure=lambda db: db.execute("PRAGMA journal_mode = WAL"))


def test_new_database_has_auto_vacuum(tmp_path):
    with opened(store_with_wal(), tmp_path) as machine:
        assert rows(machine, "PRAGMA auto_vacuum") == [(1,)]


@pytest.mark.parametrize("has_room", [True, False])
def test_legacy_database_gains_auto_vacuum_if_a_copy_fits(tmp_path, monkeypatch, caplog, has_room):
    with opened(store_with_wal(), tmp_path / "new") as machine:
        machine.apply_batch([], "the mark")
        machine._handle.sql("PRAGMA auto_vacuum = NONE")
        machine._handle.sql("VACUUM INTO ?", (str(tmp_path / "state.db"),))
    if not has_room:
        usage = shutil.disk_usage(tmp_path)._replace(free=4096)
        monkeypatch.setattr(shutil, "disk_usage", lambda _: usage)
    with opened(store_with_wal(), tmp_path) as machine:
        assert rows(machine, "PRAGMA auto_vacuum") == [(has_room,)]
        assert (machine.mark, rows(machine, "SELECT rowid, text FROM notes")) == ("the mark", [(7, "kept")])
    assert ("returns no free space" in caplog.text) != has_room
