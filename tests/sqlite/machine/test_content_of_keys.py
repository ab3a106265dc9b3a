"""A key column named ``line``, like the alias in the query of the content, hides no row."""

import pytest

from tests.sqlite.stores import Scripts, opened

COVERAGE = "CREATE TABLE coverage (Line INTEGER PRIMARY KEY, hits) WITHOUT ROWID"
FILL = "WITH n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 3000) INSERT INTO coverage SELECT i, 0 FROM n"


@pytest.mark.parametrize(
    "table",
    [COVERAGE, COVERAGE.replace("KEY", "KEY DESC"), COVERAGE.replace("Line", "id"), COVERAGE.split(" WITHOUT")[0]],
)
def test_content_has_each_row(tmp_path, table):
    with opened(Scripts(f"{table}; {FILL}"), tmp_path) as machine:
        content = machine.read_content()
    assert len({row for part, item in content if part == "coverage" for row in item.split(b";")}) == 3000
