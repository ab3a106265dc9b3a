"""A script means the same with any line ends."""

import random
import sqlite3
from contextlib import closing

import pytest

from pyraft_lite.program.sql_comments import check_comments, end_comments_with_lf
from tests.support.sizes import size


def test_sqlite_sees_every_line_and_literal_of_a_corrected_script():
    draw = random.Random(1)
    with closing(sqlite3.connect(":memory:")) as db:
        for _ in range(size(500, 20_000)):
            values = ["".join(draw.choices(["--", "/*", "\r", "\n", '"', "a"], k=4)) for _ in range(4)]
            script = "SELECT 0"
            for value in values:
                comment = draw.choice(["", "--", "-- it's /*", "/* --\r' */", "/**/"])
                script += comment + draw.choice(["\r", "\n", "\r\n", "\r\r\n"]) + f", '{value}'"
            corrected = end_comments_with_lf(script)
            check_comments(corrected)
            assert db.execute(corrected).fetchone() == (0, *values)


@pytest.mark.parametrize("sql", ["a /*", "a /*/", "a /* b * /", "a -- b\rc", "-- a\r-- b\r\r c\n"])
def test_a_comment_that_hides_text_is_rejected(sql):
    with pytest.raises(ValueError, match="the comment in line 1 "):
        check_comments(sql)


@pytest.mark.parametrize("sql", ["a -- b\r", "-- a\r  -- b\r\nc", "'/*' [--\ra]", "-- /*", "/* --\ra */"])
def test_a_comment_that_hides_nothing_is_accepted(sql):
    check_comments(sql)
