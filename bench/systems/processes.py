"""CPU time and memory of a node's process, read from /proc."""

import os
from pathlib import Path

from pyraft_lite.testing.processes import LocalNode

TICKS_PER_SECOND = os.sysconf("SC_CLK_TCK")


def cpu_seconds(node: LocalNode) -> float:
    """CPU time used since the start of the process, in user and kernel mode."""
    fields = _read(node, "stat").rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / TICKS_PER_SECOND


def memory_mib(node: LocalNode, field: str) -> float:
    """Memory of the process: ``VmRSS`` is its resident size, ``VmHWM`` its peak, and ``RssAnon`` omits files."""
    values = dict(line.split(":", 1) for line in _read(node, "status").splitlines())
    return int(values[field].split()[0]) / 1024


def _read(node: LocalNode, file: str) -> str:
    assert node.process is not None
    return Path(f"/proc/{node.process.pid}/{file}").read_text()
