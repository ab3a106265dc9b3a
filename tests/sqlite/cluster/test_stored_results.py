"""The leader warns of a function whose stored results fill the database."""

import pytest

from grpc_lite import system
from pyraft_lite.sqlite import SqliteFSM
from pyraft_lite.sqlite.cluster import stored_results
from pyraft_lite.sqlite.cluster.stored_results import LARGE_RESULT, LIMIT, PERIOD, StoredResults
from tests.node.test_service_status import leading, options_for

PAYLOAD = b"private!" * 12_500


class Store(SqliteFSM):
    migrations = ("CREATE TABLE takes (id INTEGER PRIMARY KEY)",)

    def execute(self, db, entry):
        return PAYLOAD[: int(entry.data)]


def take(db, size):
    db.execute("INSERT INTO takes DEFAULT VALUES")
    return PAYLOAD[:size]


def warnings_in(caplog):
    return [each for each in caplog.messages if "stored results" in each]


@pytest.mark.parametrize(("kind", "name"), [("transaction", "take at test_stored_results.py:"), ("command", "execute")])
async def test_the_warning_names_the_function_and_the_remedy_but_no_value(tmp_path, caplog, kind, name):
    async with leading(options_for(tmp_path), store := Store()):
        for number in range(120):
            if kind == "transaction":
                await store.transaction(take, len(PAYLOAD), request_id=b"%d" % number)
            else:
                await store.submit(b"%d" % len(PAYLOAD), b"%d" % number)
            assert len(warnings_in(caplog)) == (number >= 50)
    [warning] = warnings_in(caplog)
    assert warning.startswith(name)
    assert "return only an id" in warning
    assert "private" not in caplog.text


async def test_only_large_results_that_are_stored_count(tmp_path, caplog, monkeypatch):
    monkeypatch.setattr(stored_results, "LIMIT", len(PAYLOAD) * 1.5)
    async with leading(options_for(tmp_path), store := Store()):
        for number in range(50):
            await store.transaction(take, len(PAYLOAD), request_id=b"retried")
            await store.transaction(take, len(PAYLOAD))
            await store.transaction(take, LARGE_RESULT - 100, request_id=b"small %d" % number)
            await store.transaction(lambda _: PAYLOAD, request_id=b"read %d" % number)
            await store.submit(b"%d" % len(PAYLOAD))
            await store.submit(b"%d" % LARGE_RESULT, b"command %d" % number)
    assert warnings_in(caplog) == []


def test_each_function_gets_at_most_one_warning_an_hour(caplog, monkeypatch):
    results = StoredResults()
    for hours, function, size, count in (
        (0.0, "take", LIMIT, 0),
        (0.1, "other", LIMIT, 0),
        (0.9, "take", 1, 1),
        (1.1, "other", LIMIT, 1),  # Its previous results have expired.
        (1.8, "take", 2 * LIMIT, 1),
        (2.0, "take", 2 * LIMIT, 2),
    ):
        monkeypatch.setattr(system, "monotonic", lambda hours=hours: hours * PERIOD)
        results.add(function, size)
        assert len(warnings_in(caplog)) == count
