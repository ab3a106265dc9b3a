"""The workers of real web servers share a node, under load, while they are reloaded, recycled and killed."""

import itertools
import os
import re
import signal
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from http.client import HTTPConnection, HTTPException
from pathlib import Path

import pytest

from pyraft_lite.testing.processes import free_ports
from tests.objects.e2e.uwsgi_command import uwsgi_command
from tests.objects.e2e.web_app import Hall
from tests.support import forks
from tests.support.certificates import Authority
from tests.support.platforms import process_ids
from tests.support.sizes import size

TIMEOUT = 120.0

RECYCLING = 50
"""Requests after which a worker exits."""

GUNICORN = "-m gunicorn web_app:wsgi() --bind=127.0.0.1:PORT --no-control-socket --timeout=120"
GUNICORN += f" --max-requests={RECYCLING} --graceful-timeout=20"
SERVERS = {
    "uvicorn": "uvicorn_without_pings.py web_app:asgi --factory --port=PORT --no-access-log"
    f" --limit-max-requests={RECYCLING} --timeout-worker-healthcheck=120",  # A reload waits that long for a new worker.
    "sync": GUNICORN,
    "sync-preload": f"{GUNICORN} --preload",
    "gthread": f"{GUNICORN} --threads=4",
    "gthread-preload": f"{GUNICORN} --threads=4 --preload",
    "uwsgi": "--module=web_app:wsgi() --http-socket=127.0.0.1:PORT --master --lazy-apps"
    f" --max-requests={RECYCLING} --min-worker-lifetime=1",
    "granian": "-m granian web_app:wsgi --factory --interface=wsgi --port=PORT --blocking-threads=4"
    " --respawn-failed-workers --respawn-interval=0.5 --workers-kill-timeout=10",  # A loading worker ignores SIGTERM.
}

SOME = [
    ("uvicorn", 1, False),
    ("sync", 1, True),
    ("gthread", 3, True),
    ("sync-preload", 3, False),
    ("gthread-preload", 1, False),
    ("uwsgi", 1, False),
    ("granian", 1, False),
]


class Server:
    def __init__(self, kind, port, log):
        self.port, self.log = port, log
        self.booked, self.cut, self.killed = [], [], set()
        program = uwsgi_command() if kind == "uwsgi" else [sys.executable]
        command = [*program, *SERVERS[kind].replace("PORT", str(port)).split(), "--workers=3"]
        with log.open("ab") as file:
            self.process = forks.start(command, file, Path(__file__).parent)

    def find(self, pattern):
        return [int(each) for each in re.findall(pattern, self.log.read_text())]

    @property
    def hosts(self):
        return self.find(r"process (\d+) hosts")

    @property
    def workers(self):
        """Those that have served a request."""
        return self.find(r"process (\d+) serves")

    def request(self, method, seat):
        """Returns the body of the response, or None if the connection broke."""
        try:
            with closing(HTTPConnection("127.0.0.1", self.port, timeout=TIMEOUT)) as connection:
                connection.request(method, f"/{seat}")
                response = connection.getresponse()
                assert response.status == 200, self.log.read_text()
                return response.read()
        except ConnectionError, HTTPException:
            self.cut.append(f"{method} {seat}")
            return None

    def book(self, seats, done):
        while not done.wait(0.05):
            if self.request("POST", seat := next(seats)):
                self.booked.append(seat)
                assert self.request("GET", seat) in (b"1", None), "a local query has missed a booking"

    def kill(self, pid):
        self.killed.add(pid)
        with suppress(ProcessLookupError):  # It has just been recycled.
            os.kill(pid, signal.SIGKILL)

    def close(self):
        self.process.send_signal(signal.SIGTERM)
        assert self.process.wait(TIMEOUT) == 0


def is_gone(pid):
    return int(pid) not in process_ids()


@pytest.mark.timeout(600)
@pytest.mark.parametrize(("kind", "nodes", "has_tls"), size(SOME, [*itertools.product(SERVERS, (1, 3), (False, True))]))
def test_no_booking_is_lost_or_doubled(kind, nodes, has_tls, tmp_path, monkeypatch):
    ports = free_ports(2 * nodes)
    addresses = [f"127.0.0.1:{port}" for port in ports[nodes:]]
    shared = {"NODES": ",".join(addresses)} | (Authority(tmp_path).variables("127.0.0.1", "hall") if has_tls else {})
    servers, loads, seats, done = [], [], itertools.count(), threading.Event()

    def wait_for(condition):
        deadline = time.monotonic() + TIMEOUT
        while not condition():
            for load in loads:
                assert not load.done(), load.result()
            for each in servers:
                assert each.process.poll() is None, each.log.read_text()
            assert time.monotonic() < deadline, servers[0].log.read_text()
            time.sleep(0.05)

    def wait_for_progress():
        goal = len(victim.booked) + 6
        wait_for(lambda: len(victim.booked) >= goal)

    def tokens():
        return [
            (token, number) for number, each in enumerate(servers) for token in each.find(r"leads with token (\d+)")
        ]

    with ExitStack() as stack, ThreadPoolExecutor() as pool:
        for port, address in zip(ports, addresses, strict=False):
            for name, value in {**shared, "NODE": address, "DATA": str(tmp_path / str(port))}.items():
                monkeypatch.setenv(name, value)
            servers.append(stack.enter_context(closing(Server(kind, port, tmp_path / f"{port}.log"))))
        wait_for(tokens)
        victim = servers[max(tokens())[1]]
        is_preloaded = "preload" in kind
        loads += [pool.submit(each.book, seats, done) for each in (victim, victim, *servers[-1:])]
        faults = [victim.kill, lambda _: victim.process.send_signal(signal.SIGHUP)]
        if kind != "granian":  # It cannot recycle workers by their number of requests.
            faults.append(lambda recycled: None)
        try:
            for fault in faults:
                wait_for_progress()
                fault(pid := (victim.workers if is_preloaded else victim.hosts)[-1])
                wait_for(lambda pid=pid: is_gone(pid) and victim.hosts[-1] != pid)
            wait_for_progress()
        finally:
            done.set()
        for load in loads:
            load.result()
        with Hall.connect(addresses, timeout=TIMEOUT) as hall:
            bookings = hall.all()

    assert {*bookings.values()} == {1}
    assert len(tokens()) == len(dict(tokens()))
    assert victim.hosts == [victim.process.pid] if is_preloaded else len(victim.hosts) > len(faults)
    if kind in ("uwsgi", "granian"):
        # After the kill, a different server may lead for the rest of the test.
        leaders = [each for each in servers if {*each.find(r"process (\d+) leads")} - each.killed]
        assert leaders
        for each in leaders:
            assert each.find(r"process (\d+) cleans up"), "no worker has closed its node at exit"
    for each in servers:
        assert bookings.keys() >= {*each.booked}
        assert {*each.find(r"process (\d+) leads")} <= {*each.hosts}
        # The servers themselves drop some connections of a worker that exits, before the application sees them.
        assert {pid for request in each.cut for pid in each.find(rf"process (\d+) serves {request}\n")} <= each.killed
