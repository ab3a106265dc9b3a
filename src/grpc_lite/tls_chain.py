"""Finds the CA whose expiry will invalidate a certificate. The private API of ``ssl`` alone describes a chain."""

import ssl
from collections.abc import Mapping
from typing import Any, NamedTuple

SHORT_LIFETIME = 30 * 86_400
"""A CA that is valid for fewer seconds is rotated automatically. It counts only if it cuts the certificate short."""

_VERSION_TAG = 0xA0
_FIELDS_BEFORE_KEY = 5
"""Of a certificate, after its optional version (RFC 5280, 4.1)."""


class Issuer(NamedTuple):
    """A root or intermediate CA, with the Unix times between which it is valid."""

    expires_at: int
    valid_from: int
    name: str


def first_to_expire(connection: Any, certificate_expiry: int) -> Issuer | None:
    """Returns the first CA to expire in the peer's verified chain; None without one, or without the private API."""
    try:
        chain = connection._sslobj.get_verified_chain()[1:]  # The public method of Python 3.13 returns only DER.
        described = [(each.get_info(), ssl.PEM_cert_to_DER_cert(each.public_bytes())) for each in chain]
        issuers = [_latest_renewal(facts, encoded, connection.context) for facts, encoded in described]
        # A chain ends at a trusted intermediate, but other TLS libraries continue to its root.
        top = described[-1][0] if described else None
        if top and (roots := [x for x in connection.context.get_ca_certs() if x["subject"] == top["issuer"]]):
            issuers.append(max(map(_describe, roots)))
    except (AttributeError, TypeError, LookupError, ValueError, ssl.SSLError):
        return None
    relevant = [
        x for x in issuers if x.expires_at <= certificate_expiry or x.expires_at - x.valid_from > SHORT_LIFETIME
    ]
    return min(relevant, default=None)


def _latest_renewal(facts: Mapping[str, Any], encoded: bytes, context: ssl.SSLContext) -> Issuer:
    """Returns the longest-lived of a CA and the trusted certificates with its subject and its key."""
    versions = [facts]
    for trusted, trusted_encoded in zip(context.get_ca_certs(), context.get_ca_certs(binary_form=True), strict=True):
        if trusted["subject"] == facts["subject"] and _public_key(trusted_encoded) == _public_key(encoded):
            versions.append(trusted)
    return max(map(_describe, versions))


def _describe(facts: Mapping[str, Any]) -> Issuer:
    subject = dict(pair for part in facts["subject"] for pair in part)
    name = subject.get("commonName") or ", ".join(subject.values())
    return Issuer(ssl.cert_time_to_seconds(facts["notAfter"]), ssl.cert_time_to_seconds(facts["notBefore"]), name)


def _public_key(encoded: bytes) -> bytes:
    certificate, _ = _split_der(encoded)
    fields, _ = _split_der(certificate)
    if fields[0] == _VERSION_TAG:
        _, fields = _split_der(fields)
    for _field in range(_FIELDS_BEFORE_KEY):
        _, fields = _split_der(fields)
    return _split_der(fields)[0]


def _split_der(data: bytes) -> tuple[bytes, bytes]:
    """Returns the content of the first value, and the values after it."""
    start, size = 2, data[1]
    if size & 0x80:
        start += size & 0x7F
        size = int.from_bytes(data[2:start])
    return data[start : start + size], data[start + size :]
