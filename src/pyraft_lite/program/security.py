"""TLS settings of nodes and clients, and the names that may call each service."""

import logging
import os
from collections.abc import Callable
from dataclasses import dataclass
from functools import wraps
from pathlib import Path
from typing import Any

import click

from grpc_lite.tls import Tls as Tls  # Applications import it through this module.
from grpc_lite.tls import explain_mismatch
from pyraft_lite.program.flags import UserPath, add_flags, bare_value, warn_of_stray_text

logger = logging.getLogger("node")

MODES = ("off", "allow", "prefer", "require")
"""The steps from plaintext to TLS. A cluster takes each step on all nodes before the next."""

_FILES = ("RAFT_TLS_CERT", "RAFT_TLS_KEY", "RAFT_TLS_CA")
"""Environment variables with the same meaning as the flags."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Security:
    """The TLS and authorization settings of a node.

    Attributes:
        tls: The certificates, or None for plaintext.
        mode: One of four steps from plaintext to TLS. ``"off"`` disables TLS, ``"allow"`` accepts TLS connections,
            ``"prefer"`` also uses TLS to connect to other nodes, and ``"require"`` rejects plaintext connections.
        peer_names: The names in the certificates of the nodes. With ``"require"``, only these may call RaftTransport.
        admin_names: The names in the certificates of administrators. With ``"require"``, only these and the nodes may
            call RaftAdmin and RaftBackup.

    Raises:
        ValueError: The settings contradict each other.
    """

    tls: Tls | None = None
    mode: str = MODES[0]
    peer_names: frozenset[str] = frozenset()
    admin_names: frozenset[str] = frozenset()

    def __post_init__(self) -> None:
        if (self.tls is None) != (self.mode == "off"):
            raise ValueError(f"TLS mode {self.mode} {'needs' if self.tls is None else 'excludes'} certificates")
        if self.is_required and not self.peer_names:
            raise ValueError("TLS mode require needs the names in the certificates of the nodes: --tls_peer_names")

    @property
    def is_required(self) -> bool:
        """Whether the node rejects plaintext connections."""
        return self.mode == "require"

    @property
    def outgoing(self) -> Tls | None:
        """The TLS settings for connections to other nodes, or None if these use plaintext."""
        return self.tls if self.mode in ("prefer", "require") else None

    def callers(self, service: str) -> frozenset[str] | None:
        """Returns the names that may call a service; None: every client with a certificate."""
        if self.peer_names and service == "RaftTransport":
            return self.peer_names
        if self.peer_names and service in ("RaftAdmin", "RaftBackup"):
            return self.peer_names | self.admin_names
        return None

    def warn_of_names(self) -> None:
        """Warns of names with stray text, and if ``peer_names`` has no name of the node's own certificate."""
        if self.tls is None:
            return
        warn_of_stray_text("--tls_peer_names", *self.peer_names)
        warn_of_stray_text("--tls_admin_names", *self.admin_names)
        warn_of_stray_text("--tls_server_name", self.tls.server_name)
        if self.peer_names and self.peer_names.isdisjoint(own := self.tls.names):
            logger.warning(
                "this node's certificate has %s, but --tls_peer_names lists %s%s: nodes that require TLS reject this "
                "node unless they share its certificate; list a name of each node's certificate on all nodes",
                ", ".join(sorted(own)) or "no DNS name or URI",
                ", ".join(sorted(self.peer_names)),
                explain_mismatch(own, self.peer_names),
            )


PLAINTEXT = Security()


def read_tls(
    certificate: Path | None, key: Path | None, authority: Path | None, *, server_name: str = ""
) -> Tls | None:
    """Returns the TLS that the files describe; None if none is given.

    Raises:
        ValueError: Only some are given, or one cannot be used.
    """
    if certificate and key and authority:
        return Tls(certificate, key, authority, server_name)
    if certificate or key or authority:
        raise ValueError("TLS needs three files: --tls_cert, --tls_key and --tls_ca")
    return None


def tls_from_environment() -> Tls | None:
    """Returns the TLS that the variables RAFT_TLS_CERT, RAFT_TLS_KEY and RAFT_TLS_CA describe; see :func:`read_tls`."""
    paths = (bare_value(os.environ.get(name, "")) for name in _FILES)
    return read_tls(*[Path(os.path.expanduser(path)) if path else None for path in paths])


def flags_for(tls: Tls | None) -> list[str]:
    """Returns the flags that give a different command of this shell the same TLS, for advice."""
    if tls is None:
        return []
    typed = {name: file for name, file in zip(_FILES, tls.files, strict=True) if name not in os.environ}
    files = [f"--{name.removeprefix('RAFT_').lower()}={file}" for name, file in typed.items()]
    return [*files, f"--tls_server_name={tls.server_name}"] if tls.server_name else files


def tls_flags(command: Callable[..., Any]) -> Callable[..., Any]:
    """Adds the TLS flags of a client to a click command.

    The flags are ``--tls_cert``, ``--tls_key``, ``--tls_ca`` and ``--tls_server_name``. The decorated function receives
    them in its parameter ``tls``, as a :class:`Tls`, or as None if no files are given.
    """

    @wraps(command)
    def main(
        *, tls_cert: Path | None, tls_key: Path | None, tls_ca: Path | None, tls_server_name: str, **others: Any
    ) -> Any:
        try:
            tls = read_tls(tls_cert, tls_key, tls_ca, server_name=tls_server_name)
        except ValueError as error:
            raise click.UsageError(str(error)) from error
        return command(tls=tls, **others)

    return add_flags(
        main,
        click.option("--tls_cert", type=UserPath(), envvar=_FILES[0], help="PEM file: the certificate; enables TLS."),
        click.option("--tls_key", type=UserPath(), envvar=_FILES[1], help="PEM file: the key of --tls_cert."),
        click.option("--tls_ca", type=UserPath(), envvar=_FILES[2], help="PEM file: the certificate authority (CA)."),
        click.option("--tls_server_name", default="", help="Expected name in server certificates.  [their host]"),
    )


def security_flags(command: Callable[..., Any]) -> Callable[..., Any]:
    """Adds the flags of a node to a click command. Its parameter ``security`` receives them."""

    @wraps(command)
    def main(
        *,
        tls: Tls | None,
        tls_mode: str | None,
        tls_peer_names: frozenset[str],
        tls_admin_names: frozenset[str],
        **others: Any,
    ) -> Any:
        mode = tls_mode or ("require" if tls else "off")
        if tls is None and tls_mode is None and (tls_peer_names or tls_admin_names):
            text = f"names need certificates: set {', '.join(_FILES)}, or --tls_mode=off for plaintext"
            raise click.UsageError(text)
        try:
            security = Security(tls=tls, mode=mode, peer_names=tls_peer_names, admin_names=tls_admin_names)
        except ValueError as error:
            raise click.UsageError(str(error)) from error
        return command(security=security, **others)

    return add_flags(
        tls_flags(main),
        click.option(
            "--tls_mode", type=click.Choice(MODES), help="How TLS is used.  [require, if certificates are given]"
        ),
        click.option("--tls_peer_names", type=_Names(), default="", help="The TLS names of all nodes."),
        click.option("--tls_admin_names", type=_Names(), default="", help="The TLS names of administrators."),
    )


class _Names(click.ParamType[frozenset[str]]):
    """Names of TLS certificates, separated by commas."""

    name = "name,…"

    def convert(self, value: object, param: click.Parameter | None, ctx: click.Context | None) -> frozenset[str]:
        names = (name.strip() for name in str(value).split(","))
        return frozenset(name if ":" in name else name.lower() for name in names if name)
