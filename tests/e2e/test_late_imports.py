"""A running node imports nothing: that would stall its event loop, and could read the files of a newer release."""

import asyncio
import re
from urllib.request import urlopen

from examples.sqlite_kv import kv_pb2
from pyraft_lite import LeaderChannel
from pyraft_lite.admin.secret import write_secret
from pyraft_lite.testing import LocalCluster
from pyraft_lite.testing.processes import WAIT_TIMEOUT, free_ports
from tests.e2e import sqlite_kv
from tests.e2e.sqlite_kv import admin


def use_service(cluster):
    async def put():
        async with LeaderChannel(cluster.addresses) as channel:
            await sqlite_kv.call(channel, "Put", kv_pb2.PutRequest(key="a", value=b"1"))

    asyncio.run(put())
    assert admin(cluster.addresses, "sql", "--write", "UPDATE items SET value = x'32'").returncode == 0
    assert admin(cluster.addresses, "sql", "SELECT * FROM missing").returncode == 1


def find_late_imports(kind, flags, use, tmp_path, monkeypatch):
    """Returns the modules that a leader imports after its start, while clients and operators use it."""
    write_secret(tmp_path / "secret")
    monkeypatch.setenv("RAFT_TLS_SECRET_FILE", str(tmp_path / "secret"))
    http = f"localhost:{free_ports(1)[0]}"
    with LocalCluster(kind, tmp_path, size=2, flags=flags, env={"PYTHONPROFILEIMPORTTIME": "1"}) as cluster:
        cluster.stop("a")
        log = cluster.nodes["a"].log
        log.write_bytes(b"")
        cluster.start("a", "--http_address", http)
        if cluster.leader() != "a":
            cluster.operate("b", "LeadershipTransfer")
        use(cluster)
        cluster.operate("a", "Snapshot")
        for arguments in (["status"], ["verify"], ["backup", tmp_path / "backup"]):
            assert admin(cluster.addresses, *arguments).returncode == 0
        for path in ("", "metrics", "api/status", "readyz"):
            urlopen(f"http://{http}/{path}", timeout=WAIT_TIMEOUT).close()
        cluster.stop("a")

    before, after = re.split(r"(?m)^\d.*$", log.read_text(), maxsplit=1)  # At the node's first log line.
    assert "aiohttp.web" in before
    return re.findall(r"(?m)^import time:.*\| +(\S+)$", after)


def test_a_node_imports_nothing_once_it_has_started(tmp_path, monkeypatch):
    assert find_late_imports(sqlite_kv.SERVER, sqlite_kv.FLAGS, use_service, tmp_path, monkeypatch) == []
