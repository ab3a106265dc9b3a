"""Issues certificates for tests."""

import sys
from pathlib import Path
from typing import Any

import trustme

from grpc_lite.tls import Tls

RAFT_CERTIFICATES = Path(sys.executable).with_name("raft-certificates")


class Authority:
    """An authority that issues certificates as files.

    Attributes:
        file: The certificate of the authority.
    """

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._authority = trustme.CA()
        self.file = directory / f"{id(self)}.pem"
        self._authority.cert_pem.write_to_path(str(self.file))

    def issue(self, *names: str, file: str = "", **options: Any) -> tuple[Path, Path]:
        """Returns the files of a new certificate and its key."""
        certificate = self._authority.issue_cert(*names, **options)
        paths = self._directory / f"{file or names[0]}.pem", self._directory / f"{file or names[0]}.key"
        paths[0].write_bytes(b"".join(part.bytes() for part in certificate.cert_chain_pems))
        certificate.private_key_pem.write_to_path(str(paths[1]))
        return paths

    def variables(self, *names: str) -> dict[str, str]:
        """Returns the environment of a program with a new certificate."""
        certificate, key = map(str, self.issue(*names))
        return {"RAFT_TLS_CERT": certificate, "RAFT_TLS_KEY": key, "RAFT_TLS_CA": str(self.file)}

    def tls(self, *names: str, **options: Any) -> Tls:
        return Tls(*self.issue(*names, **options), self.file)
