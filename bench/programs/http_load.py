"""Sends requests to the workers of :mod:`bench.programs.web_app`. It parses no HTTP, since it shares their cores."""

import selectors
import socket
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from time import perf_counter

from bench.programs.counter import START_TIMEOUT
from pyraft_lite.testing.processes import LocalClusterError

CONNECTIONS = 4
"""Per worker."""


class _User:
    """A connection with one request in flight."""

    def __init__(self, connection: socket.socket, path: str) -> None:
        self.connection, self._path = connection, path

    def send(self, verb: str) -> None:
        self.sent_at, self._response = perf_counter(), b""
        self.connection.sendall(f"{verb} {self._path} HTTP/1.1\r\nHost: bench\r\n\r\n".encode())

    def receive(self) -> bool:
        """Returns whether the response is complete."""
        data = self.connection.recv(4096)
        self._response += data
        if not data or not self._response.startswith(b"HTTP/1.1 200"):
            raise LocalClusterError(f"the request for {self._path} failed: {self._response!r}")
        return self._response.endswith(b'"ok"')


def send_requests(workers: Sequence[str], method: str, verbs: Iterator[str], seconds: float) -> list[float]:
    """Keeps all connections busy for ``seconds``, and returns the latency of each request, in seconds."""
    latencies = []
    with ExitStack() as stack, selectors.DefaultSelector() as selector:
        for number in range(len(workers) * CONNECTIONS):
            host, port = workers[number // CONNECTIONS].split(":")
            connection = stack.enter_context(socket.create_connection((host, int(port))))
            user = _User(connection, f"/{method}/{number}")
            selector.register(connection, selectors.EVENT_READ, user)
            user.send(next(verbs))
        deadline = perf_counter() + seconds
        while selector.get_map():
            ready = selector.select(START_TIMEOUT)
            if not ready:
                raise LocalClusterError(f"no worker responded within {START_TIMEOUT:g} s")
            for user in (key.data for key, _ in ready if key.data.receive()):
                now = perf_counter()
                latencies.append(now - user.sent_at)
                if now < deadline:
                    user.send(next(verbs))
                else:
                    selector.unregister(user.connection)
    return latencies
