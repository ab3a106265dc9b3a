"""The kernel names the user at the other end of a connection."""

import logging
import socket
import struct

import pytest

from grpc_lite import local_users
from grpc_lite.logs import LimitedLog

pytestmark = pytest.mark.skipif(bool(local_users.find_obstacle()), reason=local_users.find_obstacle())


def listen(host):
    try:
        is_v6 = ":" in host
        return socket.create_server(
            (host, 0), family=socket.AF_INET6 if is_v6 else socket.AF_INET, dualstack_ipv6=host == "::"
        )
    except (OSError, ValueError) as error:
        pytest.skip(f"cannot listen on {host}: {error}")


@pytest.mark.parametrize(
    ("host", "target"), [("127.0.0.1",) * 2, ("::1",) * 2, ("::", "127.0.0.1"), ("0.0.0.0", "127.0.0.1")]
)
def test_both_ends_of_an_own_connection_are_trusted(host, target):
    with listen(host) as listener, socket.create_connection((target, listener.getsockname()[1])) as client:
        assert local_users.is_trusted_server(client.getpeername(), client.getsockname())  # By its listener.
        accepted, _ = listener.accept()
        with accepted:
            assert local_users.is_trusted_server(client.getpeername(), client.getsockname())
            assert local_users.is_trusted_client(accepted.getpeername(), accepted.getsockname())


def test_a_client_that_is_bound_to_the_loopback_device_is_trusted():
    with socket.create_server(("127.0.0.1", 0)) as server, socket.socket() as client:
        client.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b"lo")
        client.connect(server.getsockname())
        assert local_users.is_trusted_client(client.getsockname(), server.getsockname())


def test_a_closed_socket_is_not_trusted():
    """Its user could have sent a call before closing it, and the kernel may then report root."""
    with listen("127.0.0.1") as listener:
        with socket.create_connection(listener.getsockname()) as client:
            accepted, _ = listener.accept()
            client.sendall(b"call")
        with accepted:
            assert not local_users.is_trusted_client(accepted.getpeername(), accepted.getsockname())


def test_a_listener_is_not_taken_for_a_client():
    with listen("127.0.0.1") as listener:
        assert not local_users.is_trusted_client(listener.getsockname(), ("127.0.0.1", 1))


def count_refusals(client, server):
    local_users.log_refusal(log := LimitedLog(logging.getLogger(__name__)), "/Shop/Add", client, server)
    return log.count


@pytest.mark.parametrize("end", ["close", "reset", "close with unsent data"])
def test_a_client_that_has_disconnected_is_not_logged_as_a_different_user(end):
    with listen("127.0.0.1") as listener:
        with socket.create_connection(listener.getsockname()) as client:
            accepted, _ = listener.accept()
            ends = client.getsockname(), listener.getsockname()
            assert count_refusals(*ends) == 1
            if end == "reset":
                client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            elif end == "close with unsent data":
                client.send(bytes(64 << 20), socket.MSG_DONTWAIT)
        with accepted:
            assert count_refusals(*ends) == 0


def test_a_client_behind_nat_is_logged_while_it_is_connected(monkeypatch):
    with listen("127.0.0.1") as listener, socket.create_connection(listener.getsockname()) as client:
        accepted, _ = listener.accept()
        ends, find = (client.getsockname(), listener.getsockname()), local_users._find_socket
        monkeypatch.setattr(
            local_users, "_find_socket", lambda *pair, **kind: None if pair == ends else find(*pair, **kind)
        )
        with accepted:
            assert count_refusals(*ends) == 1
            client.close()
            assert (accepted.recv(1), count_refusals(*ends)) == (b"", 0)
