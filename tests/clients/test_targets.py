"""Targets of clients."""

import socket
from collections.abc import Sequence
from typing import Any

import pytest

from pyraft_lite.clients.targets import endpoints_of, parse_target

NAMES = {
    "four": [(socket.AF_INET, "192.0.2.4")],
    "six": [(socket.AF_INET6, "2001:db8::6")],
    "both": [(socket.AF_INET6, "2001:db8::7"), (socket.AF_INET, "192.0.2.7")],
}


@pytest.fixture
def names(monkeypatch: pytest.MonkeyPatch) -> None:
    """Resolves the hosts of NAMES, and rejects names that are too long, as the real resolver does."""

    def getaddrinfo(host: str, port: int, **_: object) -> list[tuple[Any, ...]]:
        if len(host) > 63:
            raise UnicodeError("label too long")
        if host not in NAMES:
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return [(family, socket.SOCK_STREAM, 6, "", (ip, port)) for family, ip in NAMES[host]]

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)


@pytest.mark.parametrize(
    ("target", "addresses"),
    [
        ("localhost:50051", ["localhost:50051"]),
        ("127.0.0.1:1", ["127.0.0.1:1"]),
        ("[::1]:65535", ["[::1]:65535"]),
        ("[fe80::1%eth0]:1", ["[fe80::1%eth0]:1"]),
        ("dns:///node-1.raft.example.:50051", ["node-1.raft.example.:50051"]),
        ("multi:///a:1", ["a:1"]),
        ("multi:///a:1,[::1]:2,c_d:3", ["a:1", "[::1]:2", "c_d:3"]),
        ("a:1,b:2", ["a:1", "b:2"]),
        (" a:1 , b:2 ,", ["a:1", "b:2"]),
        ("dns:///a:1,b:2", ["a:1", "b:2"]),
        ("a:1,b:2,a:1", ["a:1", "b:2"]),
        (["a:1", " b:2"], ["a:1", "b:2"]),
        (("a:1",), ["a:1"]),
    ],
)
def test_the_addresses_of_a_target(target: str | Sequence[str], addresses: list[str]) -> None:
    assert parse_target(target) == addresses


BAD = [
    "",
    "localhost",
    ":50051",
    "localhost:",
    "localhost:0",
    "localhost:65536",
    "localhost:http",
    "::1:50051",
    "local host:50051",
    "localhost,localhost:50052",
    "\udcff:50051",
    "foo:///localhost:50051",
    "http://localhost:50051",
    "ipv4:127.0.0.1:50051",
    "unix:///socket",
    "dns://server/localhost:50051",
    "dns:///",
    "dns:///a,b:2",
    "multi:///",
    "multi://localhost:50051",
    "multi:///a:1,b",
    "multi:///a:1;b:2",
]


@pytest.mark.parametrize("target", [*BAD, [], [""], ("localhost", 50051), [("localhost", 50051)], [b"a:1"]])
def test_a_bad_target_is_refused_with_its_name_and_what_would_be_right(target: Any) -> None:
    with pytest.raises(ValueError, match="want host:port") as refused:
        parse_target(target)
    assert repr(target) in str(refused.value)


@pytest.mark.parametrize(
    ("target", "faulty"),
    [
        ("a:1,b,c:3", "b"),
        ("a:1,,b:2", ""),
        ("a:1,b:2,,", ""),
        (["a:1", "b:x"], "b:x"),
        (["a:1", ""], ""),
        ("a b:1,c:2", "a b:1"),
    ],
)
def test_the_faulty_address_of_a_list_is_named(target: str | Sequence[str], faulty: str) -> None:
    with pytest.raises(ValueError, match="want host:port") as refused:
        parse_target(target)
    assert f": {faulty!r} is not an address: " in str(refused.value)


@pytest.mark.usefixtures("names")
@pytest.mark.parametrize(
    ("addresses", "expected"),
    [
        (["four:1"], ["192.0.2.4:1"]),
        (["both:1"], ["[2001:db8::7]:1", "192.0.2.7:1"]),
        (["unknown:1", "four:2", "both:3", "x" * 64 + ":3"], ["192.0.2.4:2", "[2001:db8::7]:3", "192.0.2.7:3"]),
        (["four:1", "four:2"], ["192.0.2.4:1", "192.0.2.4:2"]),
        (["unknown:1"], []),
    ],
)
async def test_a_name_stands_for_all_its_ip_addresses(addresses: list[str], expected: list[str]) -> None:
    assert [endpoint for address in addresses for endpoint in await endpoints_of(address)] == expected
