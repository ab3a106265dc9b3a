"""Runs the nodes and the workers of examples/sqlite_queue."""

import os
import subprocess
import sys
import threading
import time
from contextlib import contextmanager
from pathlib import Path
from unittest.mock import patch

from pyraft_lite import grpcio_channel

ROOT = Path(__file__).parents[2]
EXAMPLE = ROOT / "examples/sqlite_queue"
SERVER = EXAMPLE / "server.py"
BUILT = ROOT / "build/workers/workers"

with patch.object(sys, "path", [str(EXAMPLE), *sys.path]):
    import jobs_pb2 as pb
    from jobs_pb2_grpc import QueueStub

WORKERS = {
    "python": [sys.executable, EXAMPLE / "worker.py"],
    "go": [BUILT / "go/worker"],
    "java": ["java", "-jar", BUILT / "java/target/worker.jar"],
    "rust": [BUILT / "rust/target/debug/worker"],
    "node": ["node", BUILT / "node/worker.js"],
}
"""``scripts/workers`` builds all but the first."""

TIMEOUT = 90


class Worker:
    """A worker's process.

    Attributes:
        lines: What it has printed, such as ``done KEY``, and its errors.
        times: When each line has arrived.
    """

    def __init__(self, language, addresses, **variables):
        self.language = language
        self.lines, self.times = [], []
        self.process = subprocess.Popen(
            WORKERS[language],
            env={**os.environ, "NODES": addresses, **variables},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )
        self._reader = threading.Thread(target=self._read)
        self._reader.start()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.process.kill()
        self.process.wait()
        self._reader.join()

    def keys(self, outcome):
        return [line.partition(" ")[2] for line in self.lines if line.startswith(f"{outcome} ")]

    @property
    def errors(self):
        """The lines that report no outcome, except for the JVM's warnings about its libraries."""
        return [line for line in self.lines if not line.startswith(("done ", "failed ", "lost ", "WARNING: "))]

    def _read(self):
        with self.process.stdout:
            for line in self.process.stdout:
                self.times.append(time.monotonic())
                self.lines.append(line.rstrip("\n"))


@contextmanager
def connect(cluster):
    with grpcio_channel(cluster.addresses, request_ids=True) as channel:
        yield QueueStub(channel)


def submit(queue, key, payload="0"):
    queue.Submit(pb.NewJob(key=key, payload=payload.encode()), timeout=TIMEOUT)


def counts(queue):
    return dict(queue.GetStats(pb.Empty(), timeout=TIMEOUT).jobs)


def history(queue):
    """Returns the kinds of all events so far, by the key of their job."""
    last, kinds = queue.GetStats(pb.Empty(), timeout=TIMEOUT).cursor, {}
    for event in (events := queue.Follow(pb.Cursor(), timeout=TIMEOUT)):
        kinds.setdefault(event.key, []).append(event.kind)
        if event.cursor == last:
            break
    events.cancel()
    return kinds
