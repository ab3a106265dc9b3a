"""A clock that was a year fast is reported, and the runbook's way out works."""

import time

import pytest

from grpc_lite import system
from pyraft_lite.node import log_time
from tests.sqlite.recovery.sites import INSERT
from tests.sqlite.stores import run
from tests.support.timing import until

DAY = 86_400
REMARK = "the log's time is 365 days ahead of the voters' clocks"


async def days_ahead(site):
    [[stored]] = await site.store.transaction(run, "INSERT INTO parent (name) VALUES (strftime('%s')) RETURNING name")
    return round((int(stored) - time.time()) / DAY)


@pytest.mark.parametrize("is_import", [False, True])
async def test_a_log_that_is_ahead_is_reported_until_a_restore(site, monkeypatch, caplog, is_import):
    monkeypatch.setattr(log_time, "CHECK_INTERVAL", 0.01)
    await site.start()
    await site.write(INSERT)
    await site.export()
    assert "by the log's time" in site.admin("log", "--since", "1h").output
    assert "future" not in site.admin("log", "--since", "1h").output
    await site.cluster.stop("a")
    with monkeypatch.context() as patch:
        patch.setattr(system, "unix_time", lambda: time.time() + 365 * DAY)
        await site.start()
        await site.node.raft.barrier()
    await site.cluster.stop("a")
    caplog.clear()
    await site.start()

    assert await days_ahead(site) == 365
    assert (await site.cluster.wait_for_verdict(REMARK)).verdict.startswith("healthy")
    await until(lambda: REMARK in caplog.text)
    await site.export()
    assert caplog.text.count(REMARK) == 1
    assert site.replay("--until", f"@{time.time()}", says="warning: the history ends in the future") == 1
    assert "future" not in site.admin("replay", site.result).output

    await site.cluster.stop("a")
    site.data.rename(site.data.with_name("old"))
    await site.start(restore=site.result if is_import else site.file)
    await site.write("DELETE FROM parent")
    assert await days_ahead(site) == 0
    assert "clock" not in (await site.cluster.wait_for_verdict("healthy")).verdict
