"""Describes the client of a connection in the formats of grpcio."""

import ipaddress
import ssl
from collections.abc import Mapping
from typing import Any, NamedTuple
from urllib.parse import quote

IDENTITY_KEY = "x509_subject_alternative_name"
"""The property of ``auth_context`` that holds the names of a client."""

_NAME_PROPERTIES = {"DNS": "peer_dns", "URI": "peer_uri", "IP Address": "peer_ip", "email": "peer_email"}


class Certificate(NamedTuple):
    """A client's verified certificate, in both forms of ``getpeercert``."""

    fields: Mapping[str, Any]
    encoded: bytes


def peer_uri(address: tuple[Any, ...] | None) -> str:
    """Returns a socket address as ``ServicerContext.peer`` does. A socket that was reset at once has none."""
    if not address:
        return "unknown"
    host, port = address[:2]
    if ":" not in host:
        return f"ipv4:{host}:{port}"
    if mapped := ipaddress.IPv6Address(host).ipv4_mapped:
        return f"ipv4:{mapped}:{port}"
    return "ipv6:" + quote(f"[{host}]:{port}", safe=":")


def auth_properties(certificate: Certificate | None) -> dict[str, list[bytes]]:
    """Returns the result of ``ServicerContext.auth_context``."""
    if certificate is None:
        return {"transport_security_type": [b"insecure"], "security_level": [b"TSI_SECURITY_NONE"]}
    properties = {
        "transport_security_type": [b"ssl"],
        "security_level": [b"TSI_PRIVACY_AND_INTEGRITY"],
        "x509_pem_cert": [ssl.DER_cert_to_PEM_cert(certificate.encoded).encode()],
    }
    for part in certificate.fields.get("subject", ()):
        if common_name := dict(part).get("commonName"):
            properties.setdefault("x509_common_name", [common_name.encode()])
    for kind, name in certificate.fields.get("subjectAltName", ()):
        if kind == "IP Address" and ":" in name:
            name = ipaddress.IPv6Address(name).compressed
        if kind in _NAME_PROPERTIES:
            properties.setdefault(IDENTITY_KEY, []).append(name.encode())
            properties.setdefault(_NAME_PROPERTIES[kind], []).append(name.encode())
    return properties
