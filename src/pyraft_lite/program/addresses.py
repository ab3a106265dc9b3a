"""Checks the addresses that operators give to nodes."""

import logging
from collections.abc import Iterator
from contextlib import contextmanager
from ipaddress import ip_address
from socket import gaierror

from grpc_lite.addresses import UNUSABLE_FAMILY, WILDCARDS, resolve, split_address
from grpc_lite.addresses import ListenError as ListenError

logger = logging.getLogger("node")


def check_address(address: str) -> None:
    """Checks the address of a member: peers and clients must be able to connect to it.

    Raises:
        ValueError: The address is malformed, or stands for no machine.
    """
    host, port = split_address(address)
    if host in WILDCARDS:
        raise ValueError(f"{address!r} names no machine: want host:port; use --listen {address} to listen everywhere")
    try:
        host.encode("idna")
    except UnicodeError:
        raise ValueError(f"{address!r} has no valid host name: want host:port, such as localhost:50051") from None
    if not port:
        raise ValueError(f"{address!r} has no port: want host:port, such as localhost:50051")


@contextmanager
def naming_flag(flag: str, address: str) -> Iterator[None]:
    """Adds the next step to a ListenError. ``flag`` gave the address; "" if it is the member's own address."""
    try:
        yield
    except ListenError as error:
        cause = error.__cause__
        if isinstance(cause, gaierror) or getattr(cause, "errno", None) in UNUSABLE_FAMILY:
            step = f"correct {flag}" if flag else "correct the address, or keep it if a NAT or a proxy forwards it here"
            everywhere = f"{flag or '--listen'} 0.0.0.0:{split_address(address)[1]}"
            raise ListenError(f"{error}; {step}: {everywhere} listens on all interfaces") from cause
        if flag:
            raise ListenError(f"{error}; check {flag}") from cause
        raise


async def warn_of_exposure(address: str, *, is_encrypted: bool) -> None:
    """Warns if others can reach a node without TLS, or if they cannot reach it although its address has a name."""
    host, _ = split_address(address)
    try:
        ips = [place[0] for *_, place in await resolve(address)]
    except OSError:
        return  # The server reports it when it listens.
    if not all(ip_address(ip).is_loopback for ip in ips):
        if not is_encrypted:
            logger.warning(
                "listening on %s without TLS: anyone who can reach it can change all data and run code in this "
                "process, including other users of this machine; create a secret with `raftadmin FILE secret`, "
                "set RAFT_TLS_SECRET_FILE, and use the TLS mode require",
                address,
            )
    elif host not in ("localhost", *ips):
        logger.warning(
            "listening on %s, which is %s here: other machines cannot connect; correct /etc/hosts, or use --listen",
            address,
            ips[0],
        )
