"""The APScheduler example, on three machines with three uvicorn workers each."""

import os
import re
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack
from datetime import datetime
from pathlib import Path

import pytest

from examples.classes.scheduler import Runs, run_once
from pyraft_lite.testing.processes import free_ports
from tests.docs.walk_through import ROOT


async def test_two_leaders_in_one_period_start_the_job_once() -> None:
    started = []

    async def job(due: datetime) -> None:
        started.append(due)

    async with Runs.in_memory() as runs:
        for _ in range(2):
            await run_once(runs, job, 10**10)
    assert len(started) == 1


@pytest.mark.timeout(300)
def test_nine_workers_start_no_job_twice_across_failovers(tmp_path: Path) -> None:
    addresses = [f"127.0.0.1:{port}" for port in free_ports(3)]
    log = tmp_path / "log"
    command = [sys.executable, "-m", "uvicorn", "scheduler:app", "--app-dir", str(ROOT / "examples/classes")]
    command += ["--host", "127.0.0.1", "--port", "0", "--workers", "3"]

    def reports() -> list[tuple[str, int]]:
        return [(due, int(pid)) for due, pid in re.findall(r"report for (\S+) by process (\d+)", log.read_text())]

    def wait_for(condition: Callable[[], bool]) -> None:
        deadline = time.monotonic() + 90
        while not condition():
            assert time.monotonic() < deadline, log.read_text()
            time.sleep(0.05)

    def wait_for_scheduling_worker() -> int:
        count = len(reports())
        wait_for(lambda: len(reports()) >= count + 2)
        return reports()[-1][1]

    with log.open("ab") as output, ExitStack() as machines:
        for number, address in enumerate(addresses):
            env = {**os.environ, "NODE": address, "NODES": ",".join(addresses), "REPORT_PERIOD": "1"}
            env["DATA"] = str(tmp_path / str(number))
            env["UVICORN_TIMEOUT_WORKER_HEALTHCHECK"] = "90"  # Otherwise uvicorn kills workers that start slowly.
            server = subprocess.Popen(command, env=env, stdout=output, stderr=output, start_new_session=True)
            machines.enter_context(server)
            machines.callback(os.killpg, server.pid, signal.SIGKILL)
        wait_for(lambda: log.read_text().count("Application startup complete") >= 9)
        os.kill(wait_for_scheduling_worker(), signal.SIGKILL)
        os.killpg(os.getpgid(wait_for_scheduling_worker()), signal.SIGKILL)  # Its whole machine.
        wait_for_scheduling_worker()
    assert len(reports()) == len(dict(reports()))
    assert len({pid for _, pid in reports()}) >= 3
