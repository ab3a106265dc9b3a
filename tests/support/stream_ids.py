"""Connections that have almost used up their stream ids, as after weeks of calls."""

import pytest

from grpc_lite.http2.client_rules import ClientConnection


def limit_stream_ids(monkeypatch: pytest.MonkeyPatch, streams: int) -> list[ClientConnection]:
    """Leaves each new client connection ids for so many streams. Returns a list that collects these connections."""
    connections = []
    initialize = ClientConnection.__init__

    def start_near_the_limit(connection: ClientConnection) -> None:
        initialize(connection)
        connection._next = 2**31 - 1 - 2 * streams
        connections.append(connection)

    monkeypatch.setattr(ClientConnection, "__init__", start_near_the_limit)
    return connections


def exhausted(connections: list[ClientConnection]) -> int:
    """Returns how many of the connections have used their last id."""
    return sum(each._next == 2**31 - 1 for each in connections)
