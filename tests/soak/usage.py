"""Measures the resources that a node uses."""

import os
from contextlib import suppress
from pathlib import Path

from pyraft_lite.testing.processes import WAIT_TIMEOUT


def measure(cluster, name):
    process = Path(f"/proc/{cluster.nodes[name].process.pid}")
    status = dict(line.split(":", 1) for line in (process / "status").read_text().splitlines())
    directory = cluster.directory / name
    files = file_sizes(directory)
    log = files.pop((directory / "data.mdb").stat().st_ino)
    wal = files.pop((directory / "disk-fsm/state.db-wal").stat().st_ino)
    return {
        # The kernel can reclaim the other resident pages, such as those of the mapped log.
        "memory KiB": sum(int(status[field].split()[0]) for field in ("RssAnon", "VmSwap")),
        "threads": int(status["Threads"]),
        "descriptors": len(list((process / "fd").iterdir())),
        "log KiB": log // 1024,
        "WAL KiB": wal // 1024,
        "other files": len(files),
        "other files KiB": sum(files.values()) // 1024,
    }


def count_live_blocks(cluster, name):
    """Returns the node's memory blocks for Python objects, after a full collection."""
    cluster.operate(name, "Snapshot")  # Otherwise, the log's entries in memory add a varying number.
    with cluster.channel(name) as channel:
        return int(channel.unary_unary("/soak.Probe/Blocks")(b"", timeout=WAIT_TIMEOUT))


def file_sizes(directory):
    """Returns the bytes of each file and folder by its inode, since the history has hard links to snapshots."""
    sizes = {}
    for parent, folders, files in os.walk(directory):
        for name in (*folders, *files):
            with suppress(FileNotFoundError):  # The node has just deleted it.
                status = Path(parent, name).stat()
                sizes[status.st_ino] = status.st_size
    return sizes
