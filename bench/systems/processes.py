"""CPU time and memory of a node's process, read from /proc."""

import contextlib
import os
import time
from collections import defaultdict
from collections.abc import Mapping, Sequence
from pathlib import Path

from pyraft_lite.testing.processes import LocalNode

TICKS_PER_SECOND = os.sysconf("SC_CLK_TCK")


def cpu_seconds(node: LocalNode) -> float:
    """CPU time used since the start of the process, in user and kernel mode."""
    fields = _read(node, "stat").rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / TICKS_PER_SECOND


def tree_cpu_seconds(groups: Mapping[str, Sequence[int]]) -> dict[str, float]:
    """Returns the CPU time of each group of process ids, with all their threads and descendants, also exited ones."""
    used: dict[int, float] = {}
    children: defaultdict[int, list[int]] = defaultdict(list)
    for pid in map(int, filter(str.isdigit, os.listdir("/proc"))):
        with contextlib.suppress(OSError):  # The process has just exited.
            fields = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()
            reaped = (int(fields[13]) + int(fields[14])) / TICKS_PER_SECOND
            used[pid] = time.clock_gettime(_cpu_clock(pid)) + reaped
            children[int(fields[1])].append(pid)

    def total(pids: Sequence[int]) -> float:
        return sum(used[pid] + total(children[pid]) for pid in pids)

    return {name: total(pids) for name, pids in groups.items()}


def _cpu_clock(pid: int) -> int:
    """Returns the result of Linux's clock_getcpuclockid(3). The ticks in /proc are too coarse for short intervals."""
    return ~pid << 3 | 2


def memory_mib(node: LocalNode, field: str) -> float:
    """Memory of the process: ``VmRSS`` is its resident size, ``VmHWM`` the peak of that size."""
    values = dict(line.split(":", 1) for line in _read(node, "status").splitlines())
    return int(values[field].split()[0]) / 1024


def _read(node: LocalNode, file: str) -> str:
    assert node.process is not None
    return Path(f"/proc/{node.process.pid}/{file}").read_text()
