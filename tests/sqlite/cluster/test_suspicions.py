"""Which reports of corruption cause an integrity check."""

from types import SimpleNamespace

import pytest

from pyraft_lite.sqlite.cluster.suspicions import BACKOFF_PER_CHECK, TRUST_TIME, Suspicions


@pytest.fixture
def clock(monkeypatch):
    clock = SimpleNamespace(now=0, monotonic=lambda: clock.now)
    monkeypatch.setattr("pyraft_lite.sqlite.cluster.suspicions.system", clock)
    return clock


def test_a_checked_statement_is_trusted_for_a_limited_time(clock):
    suspicions = Suspicions()
    suspicions.add("search")
    with suspicions.checking():
        suspicions.add("search")
    suspicions.add("search")
    assert not suspicions.need_check
    clock.now += TRUST_TIME
    suspicions.add("search")
    assert suspicions.need_check


def test_a_new_statement_is_checked_after_the_backoff(clock):
    suspicions = Suspicions()
    with suspicions.checking():
        suspicions.add("scan")
        clock.now += 1
    assert not suspicions.need_check
    clock.now += BACKOFF_PER_CHECK
    assert suspicions.need_check


def test_a_failed_check_trusts_nothing():
    suspicions = Suspicions()
    suspicions.add("scan")
    with pytest.raises(OSError, match="full"), suspicions.checking():
        raise OSError("full")
    suspicions.add("scan")
    assert suspicions.need_check
