"""A statement reaches the log without its values."""

import random
import sqlite3
from contextlib import closing

import pytest

from pyraft_lite.sqlite.db import statements
from pyraft_lite.sqlite.db.statements import without_values
from tests.support.sizes import size


@pytest.mark.parametrize(
    ("sql", "shown"),
    [
        ("SELECT a1\n FROM t /* x */ WHERE b = 'it''s' AND c < 12 -- y", "SELECT a1 FROM t WHERE b = ? AND c < ?"),
        ('SELECT "user"."id", "x" FROM "user" WHERE a = :a', 'SELECT "user"."id", ? FROM "user" WHERE a = :a'),
        ("SELECT [o'k], `o'k`, x'ff', TRUE", "SELECT [o'k], `o'k`, x?, ?"),
        ("ALTER TABLE t ADD a DEFAULT [x]", "ALTER TABLE t ADD a DEFAULT ?"),
        ("SELECT a, 'unclosed", "SELECT a, ..."),
        ("SELECT $a(it's), 'x'", "SELECT ..."),
    ],
)
def test_names_stay_and_values_go(sql, shown):
    assert without_values(sql) == shown


def test_a_long_statement_keeps_both_ends():
    shown = without_values(f"SELECT {'name, ' * 200} id FROM items WHERE id = 1")
    assert shown.startswith("SELECT name")
    assert shown.endswith("FROM items WHERE id = ?")
    assert len(shown) < statements.MAX_SHOWN + 10


def test_no_value_of_a_valid_statement_remains_wherever_it_is_cut(monkeypatch):
    draw = random.Random(1)

    def quoted(quote, mark):
        parts = draw.choices(["'", '"', "`", "[", "--", "/*", "\\", "\n", " from ", ".", "é", mark], k=5)
        return quote + f"{''.join(parts)} {mark}".replace(quote, 2 * quote) + quote

    def column():
        numbers = ["77", "7.7", ".77", "7.e7", "7e+7", "0x7f", "x'77'"]
        value = draw.choice([quoted("'", "v7"), quoted('"', "v7"), draw.choice(numbers)])
        gap = draw.choice([" ", "/* ' v7 */", ' -- " v7\n'])
        alias = draw.choice(["a", "[it's]", '[a"b]', quoted("`", "name"), quoted('"', "name")])
        return f"{draw.choice(['', 'NULL =', f'NULL IS DISTINCT{gap}FROM'])}{gap}{value}{gap}AS {alias}"

    with closing(sqlite3.connect(":memory:")) as db:
        for _ in range(size(500, 20_000)):
            sql = f"SELECT {', '.join(column() for _ in range(3))}"
            if '"' not in sql and "DISTINCT" not in sql:  # Not every build of SQLite accepts these.
                db.execute(sql)
            for length in (len(sql), draw.randrange(len(sql))):
                monkeypatch.setattr(statements, "MAX_REDACTED", length)
                assert "7" not in without_values(sql), sql
