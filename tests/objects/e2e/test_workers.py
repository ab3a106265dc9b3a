"""A web server with several processes, and a worker, beside the nodes: faults of all three under load lose no job."""

import itertools
import os
import re
import signal
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from threading import Event

import pytest

from examples.classes.jobs import JobQueue
from pyraft_lite.testing import LocalCluster
from pyraft_lite.testing.processes import free_ports
from tests.docs.walk_through import ROOT
from tests.support import forks

WAIT_TIMEOUT = 30.0
"""Seconds in which a job must be submitted."""

PACE = 0.05
"""Seconds between two jobs of a client, so that the load leaves the processors to the restarts."""


class WebServer:
    """Gunicorn with two worker processes, and its clients."""

    def __init__(self, directory: Path) -> None:
        self.log = directory / "gunicorn.log"
        (self.port,) = free_ports(1)
        self.submitted: list[str] = []

    def start(self, *flags: str) -> None:
        command = [sys.executable, "-m", "gunicorn", "--workers=2", f"--bind=127.0.0.1:{self.port}", *flags]
        command += ["--no-control-socket", "--graceful-timeout=5"]  # A worker that has just begun ignores SIGTERM.
        with self.log.open("wb") as log:
            self.process = forks.start([*command, "workers:app"], log, ROOT / "examples/classes")

    def stop(self) -> None:
        self.process.send_signal(signal.SIGTERM)
        assert self.process.wait(WAIT_TIMEOUT) == 0

    def kill_worker(self) -> None:
        os.kill(int(re.findall(r"Booting worker with pid: (\d+)", self.log.read_text())[0]), signal.SIGKILL)

    def submit_jobs(self, client: int, end: Event) -> None:
        for number in itertools.takewhile(lambda _: not end.wait(PACE), itertools.count()):
            self._submit(f"{client}-{number}")
            self.submitted.append(f"{client}-{number}")

    def _submit(self, job: str) -> None:
        """Submits a job, again if the connection breaks, as clients and load balancers do."""
        give_up = time.monotonic() + WAIT_TIMEOUT
        while True:
            client = HTTPConnection("127.0.0.1", self.port, timeout=WAIT_TIMEOUT)
            try:
                client.request("POST", "/jobs", job)
                response = client.getresponse()
                assert response.status == 200, response.read()
                return
            except OSError, HTTPException:
                if time.monotonic() > give_up:
                    raise
                time.sleep(0.02)
            finally:
                client.close()


@pytest.mark.timeout(400)
def test_faults_under_load_lose_no_job(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with LocalCluster(JobQueue, tmp_path) as cluster, ThreadPoolExecutor() as clients:
        monkeypatch.setenv("NODES", cluster.addresses)
        done, server, end = tmp_path / "worker.log", WebServer(tmp_path), Event()
        with done.open("wb") as log:
            worker = forks.start([sys.executable, str(ROOT / "examples/classes/workers.py")], log)
        server.start()
        loads = [clients.submit(server.submit_jobs, client, end) for client in range(4)]

        def wait_for_jobs() -> None:
            goal = len(server.submitted) + 20
            cluster.wait_for(lambda: len(server.submitted) >= goal or any(load.done() for load in loads), "jobs come")

        try:
            wait_for_jobs()
            server.kill_worker()
            wait_for_jobs()
            leader = cluster.leader()
            cluster.kill(leader)
            wait_for_jobs()
            cluster.start(leader)
            for name in cluster.nodes:
                cluster.stop(name)
                cluster.start(name)
            wait_for_jobs()
            server.stop()
            server.start("--preload")
            wait_for_jobs()
            end.set()
            for load in loads:
                load.result()
            server.stop()
            cluster.wait_for(lambda: {*server.submitted} <= {*done.read_text().splitlines()}, "all jobs are done")
        finally:
            end.set()
            worker.kill()
            worker.wait()
            server.stop()
