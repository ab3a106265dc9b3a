"""Replicas compare every stored value, in an encoding that no version of SQLite or of the library changes."""

import hashlib
from itertools import combinations

import pytest

from pyraft_lite.sqlite.machine import content
from pyraft_lite.sqlite.testing import LocalDatabase
from tests.sqlite.stores import Scripts

VALUES = [
    *("NULL", "0", "0.0", "1", "1.0", "-1", "'1'", "x'31'", "''", "x''", "'null'", "9223372036854775807"),
    *("0.5", "-0.5", "0.1 + 0.2", "0.3", "1.0 / 3e5", "1.0 / 4e5", "1e999", "-1e999", "4611686018427387904.0 * 4"),
    *("'a' || char(0) || 'b'", "'a' || char(0) || 'c'", "CAST(x'ff' AS TEXT)", "zeroblob(5000)", "zeroblob(5001)"),
]


def content_after(*migrations):
    with LocalDatabase(Scripts(*migrations)) as database:
        return database._machine.read_content()


def test_different_values_have_different_content():
    found = [content_after(f"CREATE TABLE t (x); INSERT INTO t VALUES ({each})") for each in VALUES]
    assert [pair for pair in combinations(range(len(found)), 2) if found[pair[0]] == found[pair[1]]] == []


def test_the_encoding_never_changes():
    rows = ", ".join(f"({each}, {number})" for number, each in enumerate(VALUES))
    changes = (
        "ALTER TABLE a RENAME TO b; ALTER TABLE b RENAME COLUMN x TO \"z z\"; ALTER TABLE b ADD COLUMN n DEFAULT 'N'"
    )
    found = content_after(f"CREATE TABLE a (x, y); CREATE INDEX i ON a (x); INSERT INTO a VALUES {rows}", changes)
    assert hashlib.sha256(repr(found).encode()).hexdigest()[:16] == "e2ac49057ae31748"


@pytest.mark.parametrize(
    "definition",
    [
        "(a, b, c)",
        "(a, b, c, rowid, _rowid_)",
        "(a, b, c, PRIMARY KEY (b, a)) WITHOUT ROWID",
        "(a, b COLLATE NOCASE, c, PRIMARY KEY (b COLLATE BINARY, a)) WITHOUT ROWID",
        "(a, b, c, PRIMARY KEY (b COLLATE NOCASE, a)) WITHOUT ROWID",
        "(a, b, c, PRIMARY KEY (b, a DESC)) WITHOUT ROWID",
        f"(a, b, c, {', '.join(f'c{number}' for number in range(600))})",
    ],
    ids=range(7),
)
def test_every_row_is_read_once(monkeypatch, definition):
    monkeypatch.setattr(content, "ROWS_PER_ITEM", 3)
    rows = ", ".join(f"({number}, '{'aAbB'[number % 4]}', {1000 + number})" for number in range(12))
    found = content_after(f'CREATE TABLE "a ""t" {definition}; INSERT INTO "a ""t" (a, b, c) VALUES {rows}')
    text = b";".join(item for part, item in found if part == 'a "t')
    assert [text.count(b",%d" % (1000 + number)) for number in range(12)] == [1] * 12


def test_the_schema_counts_but_not_its_layout_or_statistics():
    plain = content_after("CREATE TABLE t (x TEXT); CREATE INDEX i ON t (x)")
    assert plain == content_after(
        'create table if not exists "t"(\n  x text -- Remark.\n); CREATE INDEX i ON t(x); ANALYZE'
    )
    assert plain != content_after("CREATE TABLE t (x TEXT)")
    assert plain != content_after("CREATE TABLE t (x TEXT); CREATE INDEX i ON t (x)", "")
