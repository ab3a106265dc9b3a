"""A key column named ``line`` hides no row, and only its table is exempt from comparisons with 0.16."""

import pytest

from pyraft_lite.node.replicas.tally import REVISED, Answer, judge
from pyraft_lite.runtime.guard import Outcome
from pyraft_lite.sqlite.machine.content import SCHEMA_PART
from tests.sqlite.stores import Scripts, opened

COVERAGE = "CREATE TABLE coverage (Line INTEGER PRIMARY KEY, hits) WITHOUT ROWID"
FILL = "WITH n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 3000) INSERT INTO coverage SELECT i, 0 FROM n"
OLD = {SCHEMA_PART: b"schema", "coverage": b"old", "files": b"files"}
NEW = {**OLD, "coverage": b"new", REVISED + "coverage": b""}


@pytest.mark.parametrize(
    "table",
    [COVERAGE, COVERAGE.replace("KEY", "KEY DESC"), COVERAGE.replace("Line", "id"), COVERAGE.split(" WITHOUT")[0]],
)
def test_content_has_each_row_and_flags_only_a_changed_digest(tmp_path, table):
    with opened(Scripts(f"{table}; {FILL}"), tmp_path) as machine:
        content = machine.read_content()
    assert len({row for part, item in content if part == "coverage" for row in item.split(b";")}) == 3000
    assert (REVISED + "coverage" in dict(content)) == (table == COVERAGE)


@pytest.mark.parametrize("version", ["same", "deployed"])
@pytest.mark.parametrize(
    ("first", "second", "outcome"),
    [
        (OLD, OLD, Outcome.NOT_COMPARED),
        (OLD, NEW, Outcome.EQUAL),
        ({**OLD, "coverage": b"new"}, {**OLD, "coverage": b"new"}, Outcome.EQUAL),
        ({**OLD, "files": b"x"}, {**OLD, "files": b"x"}, Outcome.DIFFERENT),
        ({**NEW, "coverage": b"x"}, {**NEW, "coverage": b"x"}, Outcome.DIFFERENT),
    ],
)
def test_only_the_revised_part_of_a_legacy_node_cannot_disagree(version, first, second, outcome):
    others = {"b": Answer(version, first), "c": Answer(version, second)}
    assert judge(Answer("same", NEW), others, 3, SCHEMA_PART).outcome is outcome


def test_legacy_majority_does_not_outvote_on_a_revised_part():
    others = dict.fromkeys("bcd", Answer("", OLD)) | {"e": Answer("", {**NEW, "coverage": b"x"})}
    judgment = judge(Answer("", NEW), others, 5, SCHEMA_PART)
    assert (judgment.reason, judgment.is_outvoted) == ("the part 'coverage' differs from e", False)
