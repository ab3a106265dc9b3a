"""Embedded nodes and the clients of a class, with a secret or certificates."""

import pickle
import subprocess
import sys
import traceback
from pathlib import Path

import grpc
import msgspec
import pytest

from examples.classes.counter import Counter
from grpc_lite.client.channel import Channel
from grpc_lite.tls import Tls
from pyraft_lite.admin.secret import write_secret
from pyraft_lite.objects.compat.entries import Announcement
from pyraft_lite.objects.hosting.command_line import read_arguments
from pyraft_lite.store import Store
from pyraft_lite.testing.processes import free_ports
from tests.docs.walk_through import ROOT
from tests.e2e.test_secret import key_line
from tests.support.certificates import Authority


@pytest.fixture
def secret(tmp_path: Path) -> Path:
    write_secret(tmp_path / "secret")
    return tmp_path / "secret"


@pytest.fixture
def address() -> str:
    return f"localhost:{free_ports(1)[0]}"


@pytest.mark.parametrize("is_value", [False, True])
def test_workers_and_pickled_clients_share_the_secret(is_value, secret, address, tmp_path, monkeypatch):
    keywords = {"timeout": 60}
    if is_value:
        monkeypatch.setenv("RAFT_TLS_SECRET", secret.read_text())
    else:
        keywords["tls_secret_file"] = str(secret)
    node = {"data": str(tmp_path / "data"), "bootstrap": True, **keywords}
    worker = f"""
import pickle, sys
from examples.classes.counter import Counter
pickle.load(sys.stdin.buffer).add()
with Counter.node({address!r}, **{node!r}) as counter:
    counter.add()
"""
    with Counter.node(address, **node) as host, Counter.connect(address, **keywords) as client:
        pickled = pickle.dumps(client)
        assert key_line(secret) not in repr((pickled, client, host))
        subprocess.run([sys.executable, "-c", worker], input=pickled, cwd=ROOT, check=True)
        assert (host.add(), client.add()) == (3, 4)


@pytest.mark.parametrize(("before", "after"), [("off", "allow"), ("allow", "prefer"), ("prefer", "require")])
def test_an_embedded_node_calls_a_leader_in_the_previous_mode(before, after, secret, tmp_path, monkeypatch):
    first, second = (f"localhost:{port}" for port in free_ports(2))
    file = None if before == "off" else secret
    with Counter.node(first, data=tmp_path / "1", bootstrap=True, tls_mode=before, tls_secret_file=file):
        monkeypatch.setenv("RAFT_TLS_SECRET_FILE", str(secret))
        node = Counter.node(second, data=tmp_path / "2", join=first, nonvoter=True, tls_mode=after, timeout=60)
        with node as counter:
            assert counter.add() == 1
            assert (b"tls_secret" in pickle.dumps(counter)) == (after != "allow")  # Forwarding would hide a mistake.


def test_an_embedded_node_reads_its_mode_from_the_environment(tmp_path, monkeypatch):
    write_secret(tmp_path / "secret")
    monkeypatch.setenv("RAFT_TLS_MODE", "allow")
    with pytest.raises(ValueError, match="allow needs certificates or a secret"):
        read_arguments(Store, "localhost:1", data=tmp_path)
    monkeypatch.setenv("RAFT_TLS_SECRET_FILE", str(tmp_path / "secret"))
    assert read_arguments(Store, "localhost:1", data=tmp_path).security.mode == "allow"


@pytest.mark.parametrize("convert", [str, str.encode])
def test_an_error_does_not_quote_a_secret_that_replaces_its_path(secret, address, tmp_path, convert):
    content = convert(secret.read_text())
    node = Counter.node(address, data=tmp_path / "data", tls_secret_file=content)
    for connection in (node, Counter.connect(address, tls_secret_file=content)):
        with pytest.raises(ValueError, match="the secret itself") as failed, connection:
            pass
        assert key_line(secret) not in "".join(traceback.format_exception(failed.value))


def test_the_keywords_reject_an_empty_or_misplaced_path(secret, tmp_path, monkeypatch):
    with pytest.raises(TypeError, match="pass the path of a secret as tls_secret_file"):
        Store.connect("localhost:1", tls=secret).open()
    monkeypatch.setenv("RAFT_TLS_SECRET_FILE", str(secret))
    with pytest.raises(ValueError, match="tls_secret_file is empty"):
        read_arguments(Store, "localhost:1", data=tmp_path, tls_secret_file="")
    with pytest.raises(ValueError, match="tls_secret_file is empty"):
        Store.connect("localhost:1", tls_secret_file="").open()


async def test_only_nodes_may_announce_a_version(tmp_path):
    """The list lacks this node's name, and the client's certificate shares a name with this node's."""
    authority, address = Authority(tmp_path), f"localhost:{free_ports(1)[0]}"
    certificate, key = authority.issue("node1", "localhost")
    tls = {"tls_cert": certificate, "tls_key": key, "tls_ca": authority.file, "tls_peer_names": "node2"}
    announcement = msgspec.msgpack.encode(Announcement(address, {}))
    async with Counter.node(address, data=tmp_path / "data", bootstrap=True, timeout=60, **tls) as counter:
        assert await counter.add() == 1
        async with Channel(address, authority.tls("client", "localhost")) as client:
            with pytest.raises(grpc.RpcError, match="PERMISSION_DENIED: client, localhost may not call /Counter/Ann"):
                await client.unary_unary("/Counter/Announce")(announcement)
        assert await counter.add() == 2
        for node in (authority.tls("node2"), Tls(certificate, key, authority.file)):
            async with Channel(address, node) as channel:
                await channel.unary_unary("/Counter/Announce")(msgspec.msgpack.encode(Announcement("other", {})))
