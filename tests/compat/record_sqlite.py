"""Records the services on SQLite for ``record.py``: one with commands, one with transactions, and an OrmFSM."""

import json
import shutil
import subprocess
import sys
import time
import uuid
from pathlib import Path
from tempfile import TemporaryDirectory

from google.protobuf.message import Message

from examples.sqlite_orm.registry_pb2 import DeviceName
from examples.sqlite_shop.shop_pb2 import Delivery, Order
from pyraft_lite.testing import LocalCluster
from tests.compat.recorded import (
    ADDRESS,
    EXAMPLES,
    application_rows,
    export_history,
    increment,
    pack,
    query,
    send,
    service_cluster,
    sqlite_cluster,
)
from tests.support.example_cluster import program

Calls = list[tuple[str, Message]]

UNUSED_FILES = ".*", "__pycache__", "*.md", "*.pyi", "*.js", "package*.json", "node_modules", "test_*.py", "*.mako"
"""The files of an example that its stored data does not need."""

CENTURY = 100 * 365 * 24 * 3600

FUTURE_CLOCK = f"""
import time
read_clock = time.clock_gettime
time.clock_gettime = lambda clock: read_clock(clock) + ({CENTURY} if clock == time.CLOCK_REALTIME else 0)
"""
"""Sets a node's clock ahead, since its stored results would otherwise expire an hour after the recording."""


def record_sqlite(release: Path) -> None:
    unused = shutil.ignore_patterns(*UNUSED_FILES)
    for name in ("sqlite_kv", "sqlite_shop", "sqlite_orm"):
        shutil.copytree(EXAMPLES / name, release / name, ignore=unused)
    record_commands(release)
    sale = [
        ("/shop.v1.Shop/Restock", Delivery(item="lamp", units=5)),
        ("/shop.v1.Shop/Place", Order(item="lamp", units=2)),
    ]
    record_transactions(release / "sqlite_shop", in_snapshot=sale, in_log=sale)
    record_history(release, sale)
    record_transactions(
        release / "sqlite_orm",
        in_snapshot=[("/registry.v1.Registry/Register", DeviceName(name="snapshot"))],
        in_log=[("/registry.v1.Registry/Register", DeviceName(name="log"))],
    )


def record_commands(release: Path) -> None:
    """Leaves the database of a SqliteFSM with two increments. The snapshot has the first, and the log the second."""
    with TemporaryDirectory() as directory, sqlite_cluster(release, Path(directory)) as cluster:
        increment(release)
        cluster.operate("a", "Snapshot")
        increment(release)
        cluster.wait_for((cluster.directory / "a/disk-fsm/application-version").exists, "the version is stored")
        cluster.kill("a")
        pack(cluster.directory, release / "sqlite.tar.xz")


def record_transactions(example: Path, in_snapshot: Calls, in_log: Calls) -> None:
    """Leaves a backup, a killed node's directory, and their calls and rows in JSON, beside the copy of an example."""
    with TemporaryDirectory() as directory:
        Path(directory, "sitecustomize.py").write_text(FUTURE_CLOCK)
        server = ["env", f"PYTHONPATH={directory}", sys.executable, example / "server.py"]
        with service_cluster(server, Path(directory)) as cluster:
            stages = {"snapshot": run_calls(cluster, in_snapshot)}
            backup = example.with_suffix(".backup")
            subprocess.run([*program("raftadmin"), ADDRESS, "backup", backup], check=True)  # Takes a snapshot.
            stages["log"] = run_calls(cluster, in_log)
            [[stored_at]] = query(cluster, "SELECT min(time) FROM _raft_requests")
            assert stored_at > time.time_ns(), "FUTURE_CLOCK no longer replaces the clock that nodes read"
            cluster.kill("a")
            pack(cluster.directory, example.with_suffix(".tar.xz"))
    example.with_suffix(".json").write_text(json.dumps(stages) + "\n")


def record_history(release: Path, sale: Calls) -> None:
    """Leaves an export with two sales, a stopped node's directory with a third, and the rows after each in JSON."""
    server = release / "sqlite_shop/server.py"
    with TemporaryDirectory() as directory, service_cluster(server, Path(directory)) as cluster:
        stages = [run_calls(cluster, sale), run_calls(cluster, sale)]
        export_history(cluster, release / "shop_history.backup")
        stages.append(run_calls(cluster, sale))
        cluster.operate("a", "Snapshot")  # A replay needs a later state to verify the last sale.
        cluster.stop("a")
        pack(cluster.directory, release / "shop_history.tar.xz")
    (release / "shop_history.json").write_text(json.dumps([stage["rows"] for stage in stages]) + "\n")


def run_calls(cluster: LocalCluster, calls: Calls) -> dict[str, object]:
    """Returns the arguments for ``send`` and the response of each call, and the rows after the last one."""
    exchanges = []
    for method, request in calls:
        arguments = method, request.SerializeToString().hex(), uuid.uuid4().hex
        exchanges.append((arguments, send(*arguments)))
    return {"calls": exchanges, "rows": application_rows(cluster)}
