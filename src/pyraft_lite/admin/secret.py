"""``raftadmin FILE secret``: creates a shared secret with ``openssl``."""

import os
import secrets
import subprocess
from pathlib import Path
from tempfile import TemporaryDirectory

from grpc_lite.tls_secret import NAME
from pyraft_lite.core.errors import RaftError
from pyraft_lite.program.portable import stdin_path

_CONFIGURATION = f"""
[req]
distinguished_name = policy
[ca]
default_ca = issuer
[issuer]
database = index
serial = serial
new_certs_dir = .
default_md = sha256
default_startdate = 700101000000Z
default_enddate = 30000101000000Z
policy = policy
x509_extensions = extensions
[policy]
commonName = supplied
[extensions]
basicConstraints = critical, CA:FALSE
extendedKeyUsage = serverAuth, clientAuth
subjectAltName = DNS:{NAME}
subjectKeyIdentifier = hash
authorityKeyIdentifier = keyid:always
"""
"""For ``openssl ca``, the only command of OpenSSL 3.0 that can backdate a certificate for clocks that are behind."""


def write_secret(file: Path) -> None:
    """Writes a new secret to a new file with mode 0600.

    Raises:
        RaftError: The file exists or cannot be written, or ``openssl`` is missing or has failed.
    """
    try:
        with TemporaryDirectory(dir=file.parent) as directory:  # A container may have no other writable directory.
            content = _generate(Path(directory))
        with open(os.open(file, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as output:
            output.write(content)
    except FileExistsError:
        raise RaftError(f"refusing to overwrite {file}: give the name of a new file") from None
    except OSError as error:
        raise RaftError(f"cannot write a secret to {file}: {error.strerror}") from error


def _generate(directory: Path) -> bytes:
    """Returns a key and its certificate. Except on Windows, the key never enters ``directory``."""
    (directory / "config").write_text(_CONFIGURATION, "utf-8")
    (directory / "index").touch()
    subject = f"/CN=pyraft-lite-{secrets.token_hex(16)}"  # OpenSSL looks up trusted certificates by their subject.
    # By default, LibreSSL writes explicit curve parameters, which grpcio rejects.
    key = _openssl(
        directory, "genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -pkeyopt ec_param_enc:named_curve"
    )
    key_file = stdin_path(key, directory)
    _openssl(directory, f"req -config config -new -key {key_file} -subj {subject} -out request", key)
    sign = f"ca -config config -batch -notext -selfsign -create_serial -keyfile {key_file} -in request"
    return key + _openssl(directory, sign, key)


def _openssl(directory: Path, arguments: str, key: bytes = b"") -> bytes:
    command = ["openssl", *arguments.split()]
    try:
        return subprocess.run(command, cwd=directory, input=key, capture_output=True, check=True).stdout
    except FileNotFoundError:
        raise RaftError("cannot create a secret without the openssl command: install it") from None
    except subprocess.CalledProcessError as error:
        raise RaftError(f"cannot create a secret: openssl failed: {error.stderr.decode(errors='replace')}") from None
