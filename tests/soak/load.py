"""The clients and the operator of the soak test."""

import random
import socket
import threading
import time
import uuid
from collections import Counter
from concurrent.futures import FIRST_EXCEPTION, ThreadPoolExecutor, wait
from contextlib import ExitStack
from http.client import HTTPConnection

import grpc
import pytest

from pyraft_lite.testing.processes import WAIT_TIMEOUT, LocalClusterError
from tests.soak.service import ROWS, stub


class Load(ExitStack):
    """Repeats each action on its own thread, until the ``with`` block ends. Calls go through a follower.

    Attributes:
        counts: How often each action has run. ``increments`` has all acknowledged writes.
    """

    def __init__(self, cluster):
        super().__init__()
        self.counts = Counter()
        self._cluster = cluster
        self._lock = threading.Lock()
        self._done = threading.Event()
        self._stubs = {name: stub(self.enter_context(cluster.channel(name))) for name in cluster.nodes}
        self._follower = max(cluster.nodes.keys() - {cluster.leader()})
        intervals = [
            *[(self.write, 0.03)] * 3,
            (self.write_and_retry, 0.1),
            (self.read, 0.02),
            (self.write_unknown_key, 0.2),
            (self.miss_deadline, 0.5),
            (self.visit, 0.2),
            (self.probe_port, 0.5),
            (self.scrape, 5),
            (self.transfer, 10),
        ]
        pool = self.enter_context(ThreadPoolExecutor(len(intervals)))
        self.callback(self._done.set)
        self._threads = [pool.submit(self._repeat, *each) for each in intervals]

    def run_for(self, seconds):
        """Waits, and raises the error of any action."""
        for thread in wait(self._threads, seconds, FIRST_EXCEPTION).done:
            thread.result()

    def finish(self):
        self._done.set()
        self.run_for(None)

    def write(self):
        self._increment(self._stubs[self._follower])

    def write_and_retry(self):
        self._increment(self._stubs[self._follower], [("raft-request-id", uuid.uuid4().hex)], attempts=2)

    def read(self):
        acknowledged = self.counts["increments"]
        total = int(self._stubs[self._follower].Total(b"", timeout=WAIT_TIMEOUT))
        assert total >= acknowledged
        return total

    def write_unknown_key(self):
        with pytest.raises(grpc.RpcError, match="INVALID_ARGUMENT"):
            self._stubs[self._follower].Transact(b"-1", timeout=WAIT_TIMEOUT)

    def miss_deadline(self):
        with pytest.raises(grpc.RpcError, match="DEADLINE_EXCEEDED"):
            self._stubs[self._follower].Hang(b"", timeout=0.2)

    def visit(self):
        """Connects, writes once, and leaves in the middle of a stream."""
        with self._cluster.channel(self._follower) as channel:
            counters = stub(channel)
            self._increment(counters)
            stream = counters.Watch(b"0", timeout=WAIT_TIMEOUT)
            try:
                assert next(stream) == b"0"
            except grpc.RpcError as error:
                if error.code() is not grpc.StatusCode.UNAVAILABLE or "leader" not in error.details():
                    raise
                self._count("streams ended by a transfer")

    def probe_port(self):
        """Leaves before the TLS handshake, like a load balancer's health check."""
        host, port = self._cluster.nodes[self._follower].address.split(":")
        socket.create_connection((host, int(port)), WAIT_TIMEOUT).close()

    def scrape(self):
        for port in self._cluster.http_ports.values():
            connection = HTTPConnection("127.0.0.1", port, timeout=WAIT_TIMEOUT)
            for path in ("/metrics", "/api/status"):
                connection.request("GET", path)
                response = connection.getresponse()
                body = response.read()
                assert response.status == 200, body
            connection.close()

    def transfer(self):
        """Rotates the roles, so that each node spends as much time in each."""
        leader = self._cluster.leader()
        successor = min(self._cluster.nodes.keys() - {leader, self._follower})
        address = self._cluster.nodes[successor].address
        try:
            self._cluster.operate(leader, "LeadershipTransferToServer", id=successor, address=address)
        except LocalClusterError as error:  # On a busy machine, a leader starts its own transfer before a snapshot.
            print(error)
            self._count("failed transfers")
            return
        self._follower = leader

    def _increment(self, counters, metadata=(), attempts=1):
        method = random.choice([counters.Transact, counters.Submit])
        key = b"%d" % random.randrange(ROWS)
        for _ in range(attempts):
            method(key, metadata=metadata, timeout=WAIT_TIMEOUT)
        self._count("increments")

    def _repeat(self, action, interval):
        due = time.monotonic() + interval
        while not self._done.wait(due - time.monotonic()):
            due = time.monotonic() + interval
            action()
            self._count(action.__name__)

    def _count(self, name):
        with self._lock:
            self.counts[name] += 1
