"""A schema gets a warning exactly if its calls will fail."""

import sqlite3
from contextlib import closing

import pytest

from pyraft_lite.sqlite import CommandFailedError, SqliteFSM
from pyraft_lite.sqlite.testing import LocalDatabase
from tests.sqlite.stores import Scripts, run, script

POSTS = "CREATE TABLE posts (at);"
STAMP = "CREATE TRIGGER stamp AFTER INSERT ON posts BEGIN UPDATE posts SET at = datetime('now'); END;"
INSERT = "INSERT INTO posts DEFAULT VALUES"


@pytest.mark.parametrize(
    "call", ["DATE('NOW')", "date()", "strftime('%s')", "strftime('%s', 'subsec')", "date(0, 'localtime')", "random()"]
)
def test_failing_default_gets_a_warning(caplog, call):
    with LocalDatabase(Scripts(f"CREATE TABLE posts (at DEFAULT ({call}))")) as database:
        assert "the table posts calls" in caplog.text
        with pytest.raises(CommandFailedError):
            database.submit(script(INSERT))


@pytest.mark.parametrize("value", ["'now'", "date(CURRENT_TIMESTAMP, 'subsec')", "strftime('%s', 0) || 'now'"])
def test_working_default_and_view_get_no_warning(caplog, value):
    schema = f"CREATE TABLE posts (at DATETIME(6) DEFAULT ({value})); CREATE VIEW today AS SELECT date('now')"
    with LocalDatabase(Scripts(schema)) as database:
        database.submit(script(INSERT))
    assert "calls" not in caplog.text


def test_transactions_get_a_warning_only_once_an_index_stores_dates(caplog):
    class Blog(SqliteFSM):
        migrations = (POSTS + STAMP,)

    with LocalDatabase(Blog()) as database:
        database.transaction(run, INSERT)
        assert "stamp" not in caplog.text
        database.transaction(run, "CREATE INDEX by_day ON posts (date(at))", schema=True)
        assert "the trigger stamp" in caplog.text


def test_migration_and_import_name_the_trigger_and_the_replacement(tmp_path, caplog):
    with closing(sqlite3.connect(tmp_path / "blog.db")) as db:
        db.executescript(POSTS + STAMP)
    for database in LocalDatabase(Scripts(POSTS, STAMP)), LocalDatabase(Scripts(POSTS), restore=tmp_path / "blog.db"):
        caplog.clear()
        with database:
            assert "the trigger stamp" in caplog.text
            assert "CURRENT_TIMESTAMP" in caplog.text
