"""The example with a scheduler, an outbox and workers, on real nodes that crash and restart."""

import itertools
import re
import sys
from pathlib import Path

import pytest

from examples.classes.back_office import App, lead
from pyraft_lite.testing import LocalCluster
from pyraft_lite.testing.processes import WAIT_TIMEOUT
from tests.docs.walk_through import ROOT
from tests.support import forks


def test_faults_lose_no_job_and_schedule_none_twice(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("REPORT_PERIOD", "1")  # Longer than a failover, so that two leaders share a period.
    numbers, submitted = itertools.count(), set()

    def sent() -> set[tuple[int, int, str]]:
        logs = "".join(node.log.read_text() for node in cluster.nodes.values())
        found = re.findall(r"message (\d+) with token (\d+): (.+) is done", logs)
        return {(int(job_id), int(token), task) for job_id, token, task in found}

    def reports() -> set[tuple[str, int]]:
        return {(task, job_id) for job_id, _, task in sent() if task.startswith("report")}

    def submit_jobs() -> None:
        for task in (f"letter {next(numbers)}" for _ in range(10)):
            submitted.add((app.submit(task), task))

    with LocalCluster(App, tmp_path, on_leader=lead) as cluster, App.connect(cluster.addresses, WAIT_TIMEOUT) as app:
        monkeypatch.setenv("NODES", cluster.addresses)
        abandoned = app.submit("abandoned")
        while app.claim(seconds=1) != (abandoned, "abandoned"):  # As a worker that crashes.
            pass
        submitted.add((abandoned, "abandoned"))
        with (tmp_path / "workers.log").open("ab") as log:
            command = [sys.executable, str(ROOT / "examples/classes/back_office.py"), "worker"]
            workers = [forks.start(command, log) for _ in range(2)]
        try:
            cluster.wait_for(reports, "a report is done")
            submit_jobs()
            leader = cluster.leader()
            cluster.kill(leader)
            submit_jobs()
            cluster.start(leader)
            for name in cluster.nodes:
                submit_jobs()
                assert cluster.stop(name) == 0
                cluster.start(name)
            submit_jobs()
            last = max(submitted)[0]
            cluster.wait_for(lambda: any(job_id > last for _, job_id in reports()), "the scheduler still runs")
            cluster.wait_for(lambda: submitted <= {(job_id, task) for job_id, _, task in sent()}, "all jobs are done")
            assert [worker.poll() for worker in workers] == [None, None]
        finally:
            for worker in workers:
                worker.kill()
                worker.wait()
    assert len(reports()) == len(dict(reports()))
    assert len({token for _, token, _ in sent()}) > 1
