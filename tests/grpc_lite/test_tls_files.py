"""PEM files and secrets work as editors and shells save them, and no block in them is dropped."""

import base64
import textwrap
from itertools import permutations

import grpc
import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import pkcs12

from grpc_lite.server.server import AsyncioServer
from grpc_lite.tls import Tls
from grpc_lite.tls_secret import Secret
from pyraft_lite import grpcio_channel
from pyraft_lite.admin.secret import write_secret
from tests.support.certificates import Authority
from tests.support.programs import TIMEOUT

PARAMETERS = "-----BEGIN EC PARAMETERS-----\nBggqhkjOPQMBBw==\n-----END EC PARAMETERS-----\n"

FORMS = {
    "CR": lambda text: text.replace("\n", "\r").encode(),
    "CRLF": lambda text: text.replace("\n", "\r\n").encode(),
    "UTF-8 with a mark": lambda text: text.encode("utf-8-sig"),
    "UTF-16LE": lambda text: f"\ufeff{text}".encode("utf-16-le"),
    "UTF-16BE": lambda text: f"\ufeff{text}".encode("utf-16-be"),
    "indented": lambda text: textwrap.indent(text, "  ").encode(),
    "no final newline": lambda text: text.rstrip().encode(),
    "one line": lambda text: text.replace("\n", " ").encode(),
    "comment": lambda text: f"# BEGIN Zürich\n{text}".encode(),
    "subject": lambda text: f"subject=O = BACK-END, CN = ACME-ENDPOINT-CA\n{text}".encode(),
    "Latin-1": lambda text: f"Bag Attributes\n    friendlyName: Büro\n{text}".encode("latin-1"),
    "Shift JIS": lambda text: f"表示名\n{text}".encode("shift-jis"),
    "the first bytes of DER": lambda text: f"10の0も\n{text}".encode("shift-jis") + "もも舰舰".encode("utf-16-be"),
    "UTF-16 without a mark": lambda text: text.encode("utf-16-le"),
    "UTF-32": lambda text: text.encode("utf-32"),
    "UTF-16 comment": lambda text: "# Zürich\r\n".encode("utf-16") + text.encode(),
    "banners": lambda text: f"---BEGIN ours---\n-----new-----\n{text}-----END OF ROOTS-----\n".encode(),
    "dashes": lambda text: f"# \N{EN DASH}BEGIN CERTIFICATE\n{'0a' * 32}\n{text}\N{EM DASH}END\n".encode("cp1252"),
    "instructions": lambda text: f"Copy -----BEGIN CERTIFICATE----- to -----END CERTIFICATE-----\n{text}".encode(),
    "warning": lambda text: f"# -----BEGIN ENCRYPTED PRIVATE KEY----- does not work\n{text}".encode(),
    "banner and path": lambda text: f"## BEGIN CERTIFICATE ##\n# {'/deploy' * 9}\n{text}## END CERTIFICATE\n".encode(),
    "commented out": lambda text: (textwrap.indent(text, "# ") + text).encode(),
    "parameters": lambda text: (PARAMETERS + text).encode(),
}


def to_der(secret, label="CERTIFICATE"):
    return base64.b64decode(secret.split(f"{label}-----")[1].partition("-----")[0])


def ed25519_key():
    form = serialization.Encoding.DER, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    return Ed25519PrivateKey.generate().private_bytes(*form)


def to_pkcs12(secret):
    key = serialization.load_pem_private_key(secret.encode(), None)
    return pkcs12.serialize_key_and_certificates(b"", key, None, None, serialization.BestAvailableEncryption(b"1234"))


LOSSES = {
    "DER last": (lambda old, new: old.encode() + to_der(new), "PEM rather than DER"),
    "DER first": (lambda old, new: to_der(new) + old.encode(), "PEM rather than DER"),
    "DER through PowerShell": (lambda old, new: (old + to_der(new).decode("latin-1")).encode("utf-16"), "than DER"),
    "key in DER": (lambda old, new: old.encode() + to_der(new, "PRIVATE KEY"), "PEM rather than DER"),
    "Ed25519 in DER": (lambda old, _: old.encode() + ed25519_key(), "PEM rather than DER"),
    "PKCS #12": (lambda old, new: old.encode() + to_pkcs12(new), "PKCS #12"),
    "Latin-1 in a block": (lambda old, new: f"{old}{new[:80]}ü{new[80:]}".encode("latin-1"), "corrupt"),
    "hole": (lambda old, new: (old + new[:80] + "\0" * 64 + new[144:]).encode(), "corrupt"),
    "no first line": (lambda old, new: (old + new.partition("\n")[2]).encode(), "truncated"),
    "only a first line": (lambda old, new: (old + new[:16]).encode(), "truncated"),
    "truncated on one line": (lambda old, new: (old + new[:-40]).replace("\n", " ").encode(), "truncated"),
    "truncated in UTF-16": (lambda old, new: old.encode() + new[:40].encode("utf-16"), "truncated"),
    "dashes in CP1252": (
        lambda old, new: (old + new.replace("-----", "\N{EM DASH}")).encode("cp1252"),
        "corrupt",
    ),
    "dashes in UTF-16": (lambda old, new: (old + new.replace("-----", "\N{EM DASH}")).encode("utf-16"), "corrupt"),
    "dashes, truncated": (lambda old, new: (old + new.replace("-----", "\N{EM DASH}")[:60]).encode(), "truncated"),
    "four hyphens": (lambda old, new: (old + new.replace("-----", "----")).encode(), "corrupt"),
    "Base64": (lambda old, new: old.encode() + base64.b64encode(new.encode()), "Base64-encoded"),
    "truncated": (lambda old, new: (old + new[:-40]).encode(), "truncated"),
    "dashes": (lambda old, new: (old + new.replace("-----", "\N{EM DASH}")).encode(), "corrupt"),
    "commented out": (lambda old, new: f"{old}# {new}".encode(), "commented out"),
    "PKCS #7": (lambda old, new: (old + new.replace("CERTIFICATE", "PKCS7")).encode(), "a PKCS7 block"),
}


@pytest.fixture
def secrets(tmp_path):
    for name in ("old", "new"):
        write_secret(tmp_path / name)
    return (tmp_path / "old").read_text(), (tmp_path / "new").read_text()


@pytest.mark.parametrize("form", FORMS)
async def test_a_server_and_grpcio_use_files_in_any_form(form, tmp_path):
    save, old, new = FORMS[form], Authority(tmp_path), Authority(tmp_path)
    certificate, key = new.issue("127.0.0.1")
    old.file.write_bytes(save(old.file.read_text()) + save(new.file.read_text()))
    for file in (certificate, key):
        file.write_bytes(save(file.read_text()))
    tls = Tls(certificate, key, old.file)
    server = AsyncioServer(tls=tls, plaintext=False)
    address = f"127.0.0.1:{await server.start('127.0.0.1:0')}"
    try:
        async with grpcio_channel(address, aio=True, tls=tls) as channel:
            with pytest.raises(grpc.RpcError, match="UNIMPLEMENTED"):
                await channel.unary_unary("/No/Method")(b"", timeout=TIMEOUT)
    finally:
        await server.stop()


@pytest.mark.parametrize("form", FORMS)
def test_both_secrets_are_trusted_in_any_form(form, secrets, tmp_path):
    (tmp_path / "both").write_bytes(b"".join(map(FORMS[form], secrets)))
    assert Secret(tmp_path / "both").server.cert_store_stats()["x509"] == 2


@pytest.mark.parametrize("encodings", [*permutations(["utf-8", "utf-16", "utf-16-be"], 2)], ids=" and ".join)
def test_both_secrets_are_trusted_if_their_encodings_differ(encodings, secrets, tmp_path):
    (tmp_path / "both").write_bytes(b"".join(map(str.encode, secrets, encodings, strict=True)))
    assert Secret(tmp_path / "both").server.cert_store_stats()["x509"] == 2


@pytest.mark.parametrize("loss", LOSSES)
@pytest.mark.essential
def test_a_file_is_rejected_if_a_block_would_be_lost(loss, secrets, tmp_path):
    join, reason = LOSSES[loss]
    old, both = tmp_path / "old", tmp_path / "both"
    both.write_bytes(join(*secrets))
    for load in (lambda: Secret(both), lambda: Tls(old, old, both)):
        with pytest.raises(ValueError, match=f"cannot use {both} .*{reason}") as raised:
            load()
        assert not any(line in str(raised.value) for line in "".join(secrets).splitlines())


def test_a_second_secret_needs_its_certificate(secrets, monkeypatch):
    old, new = secrets
    monkeypatch.setenv("RAFT_TLS_SECRET", old + new.partition("-----BEGIN CERTIFICATE")[0])
    with pytest.raises(ValueError, match="RAFT_TLS_SECRET as the TLS secret: it has a key with no certificate"):
        Secret()
