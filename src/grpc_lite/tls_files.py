"""Names the cause if OpenSSL refuses a file."""

import re
import ssl
from pathlib import Path

from grpc_lite.portable import private_file

_CERTIFICATE = re.compile(rb"-----BEGIN [A-Z0-9 ]*CERTIFICATE-----.*?-----END [A-Z0-9 ]*CERTIFICATE-----", re.DOTALL)
_KEY = re.compile(rb"-----BEGIN [A-Z0-9 ]*PRIVATE KEY-----")
_BORDER = re.compile(rb"-----(?:BEGIN|END) [A-Z0-9 ]+-----")
_BYTE_ORDER_MARK = b"\xef\xbb\xbf"

_WEAK = ("EE_KEY_TOO_SMALL", "CA_KEY_TOO_SMALL", "CA_MD_TOO_WEAK")
"""OpenSSL's reasons for refusing a certificate that it can read."""


def find_defect(certificate: Path, key: Path, authority: Path, reason: str) -> str:
    """Returns the defect of the files that their content shows, or OpenSSL's ``reason``.

    Raises:
        OSError: A file cannot be read.
    """
    for path, is_key in ((certificate, False), (key, True), (authority, False)):
        content = path.read_bytes()
        has_key, has_certificate = _KEY.search(content), _CERTIFICATE.search(content)
        if content.startswith((b"\xff\xfe", b"\xfe\xff")):
            return f"{path} is in UTF-16: save it as ASCII"
        if content.startswith(b"0"):  # A sequence in ASN.1.
            return f"{path} is in DER: convert it to PEM"
        if is_key and not has_key:
            return f"{path} has {'a certificate, and ' if has_certificate else ''}no private key"
        if not is_key and not has_certificate:
            return f"{path} has {'a private key, and ' if has_key else ''}no certificate"
        if is_key and b"ENCRYPTED" in content:
            return f"{path} is encrypted: remove its password"
        lines = content.removeprefix(_BYTE_ORDER_MARK).splitlines()
        if any(_BORDER.search(line) and not _BORDER.fullmatch(line.rstrip()) for line in lines):
            return f"{path} has a BEGIN or END with other text on its line: give each its own line, without indentation"
    if reason in _WEAK:
        return f"{certificate} is too weak: use RSA with 2048 bits or elliptic curves, and sign with SHA-256"
    if any(_belongs(each, key) for each in _CERTIFICATE.findall(certificate.read_bytes())[1:]):
        return f"{certificate} starts with the wrong certificate: put the certificate for {key} first"
    return f"a certificate is corrupt, or the certificate in {certificate} does not belong to {key}"


def is_missing(path: Path) -> bool:
    """Returns whether a file does not exist. A file in a directory that the process cannot search may exist."""
    try:
        path.stat()
    except OSError as error:
        return isinstance(error, FileNotFoundError)
    return False


def _belongs(certificate: bytes, key: Path) -> bool:
    """Returns whether a certificate has the public half of a key; False if no temporary file can be written."""
    try:
        with private_file(certificate) as file:
            ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).load_cert_chain(file, key, password="")
    except OSError:  # Includes ssl.SSLError.
        return False
    return True
