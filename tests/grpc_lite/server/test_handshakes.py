"""A burst of TLS handshakes leaves room for heartbeats and for peers."""

import asyncio
import socket
import ssl
from contextlib import ExitStack, suppress

from grpc_lite.server.listener import HANDSHAKES_PER_TURN, Listener
from tests.support.certificates import Authority


async def test_a_burst_takes_several_turns_and_holds_up_neither_of_its_ends(tmp_path, monkeypatch):
    tls, loop, started, most_per_turn = Authority(tmp_path).tls("localhost"), asyncio.get_running_loop(), [], 0
    start_handshake = loop.connect_accepted_socket

    def note_start(new_protocol, connection, **options):
        started.append(connection.getpeername())
        return start_handshake(new_protocol, connection, **options)

    monkeypatch.setattr(loop, "connect_accepted_socket", note_start)
    with ExitStack() as stack:
        server = socket.create_server(("127.0.0.1", 0), backlog=128)
        addresses = []
        for _ in range(100):
            plain = socket.create_connection(server.getsockname())
            addresses.append(plain.getsockname())
            client = tls.client.wrap_socket(plain, server_hostname="localhost", do_handshake_on_connect=False)
            stack.enter_context(client).setblocking(False)
            with suppress(ssl.SSLWantReadError):
                client.do_handshake()
        stack.callback(Listener(server, asyncio.Protocol, tls).close)
        while (before := len(started)) < 100:
            await asyncio.sleep(0)
            most_per_turn = max(most_per_turn, len(started) - before)
        assert most_per_turn <= 2 * HANDSHAKES_PER_TURN
        assert started.index(client.getsockname()) < 2 * HANDSHAKES_PER_TURN
        assert started.index(addresses[10]) < 2 * HANDSHAKES_PER_TURN
