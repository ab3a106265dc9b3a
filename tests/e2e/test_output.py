"""What nodes write to a pipe, terminal or file whose reader is slow, stops or has gone."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from pyraft_lite.program import output
from pyraft_lite.testing.processes import WAIT_TIMEOUT
from tests.e2e.harness import Cluster, add_word

pytestmark = pytest.mark.timeout(120)


def fill(pipe: int) -> int:
    """Writes to a pipe until it is full. Returns the number of bytes."""
    os.set_blocking(pipe, False)
    size = 0
    try:
        while True:
            size += os.write(pipe, b"x")
    except BlockingIOError:
        os.set_blocking(pipe, True)
        return size


def start(source: str, pipe: int) -> subprocess.Popen[bytes]:
    """Runs a program that has called ``write_in_background``, and closes our end of the pipe that it writes to."""
    source = (
        f"import os, sys\nfrom pyraft_lite.program.output import write_in_background\nwrite_in_background()\n{source}"
    )
    process = subprocess.Popen([sys.executable, "-c", source], stdin=subprocess.PIPE, stdout=pipe, stderr=pipe)
    os.close(pipe)
    return process


@pytest.mark.parametrize("is_closed", [False, True])
def test_a_node_works_and_stops_although_nobody_reads_its_log(tmp_path: Path, is_closed: bool) -> None:
    with Cluster(tmp_path, ["nodeA"]) as cluster:
        log = cluster.nodes["nodeA"].log
        os.mkfifo(log)
        reader = os.open(log, os.O_RDONLY | os.O_NONBLOCK)
        writer = os.open(log, os.O_WRONLY)
        fill(writer)
        cluster.start("nodeA", "--raft_bootstrap", "--log_level", "trace")
        os.close(writer)
        if is_closed:
            os.close(reader)
        cluster.leader()
        add_word(cluster, "nodeA", "word")
        assert cluster.stop("nodeA") == 0


def test_a_slow_reader_gets_everything_up_to_the_limit_and_then_how_much_is_lost(tmp_path: Path) -> None:
    reader, writer = os.pipe()
    filled = fill(writer)
    line, done = "y" * 99, tmp_path / "done"
    os.mkfifo(done)
    many = f"for _ in range({2 * output.MAX_WAITING // 100}): print('{line}')"
    source = f"import logging\nlogging.basicConfig()\n{many}\nopen('{done}', 'w').close()\ninput()"
    with open(reader, "rb") as lines, start(source, writer) as process:
        done.open().close()  # Waits for the program.
        assert lines.read(filled) == b"x" * filled
        kept = 0
        while (received := lines.readline()) == f"{line}\n".encode():
            kept += 1
        process.kill()
    assert kept >= output.MAX_WAITING // 100
    assert b"bytes of output were dropped, because the reader stalled" in received


@pytest.mark.parametrize("end", ["", "sys.exit('an error')", "raise ValueError('an error')"])
def test_the_last_lines_are_written_before_the_process_ends(end: str) -> None:
    reader, writer = os.pipe()
    with (
        open(reader, "rb") as lines,
        start(f"for i in range(9999): print(i, file=sys.stderr)\n{end}", writer) as process,
    ):
        received = lines.read().decode()
        assert process.wait(WAIT_TIMEOUT) == bool(end)
    assert received.startswith("".join(f"{i}\n" for i in range(9999)))
    assert received.endswith("an error\n") == bool(end)


def test_a_forked_process_writes_too() -> None:
    reader, writer = os.pipe()
    fork = "import warnings\nwarnings.simplefilter('ignore', DeprecationWarning)\n"  # Of a fork with threads.
    fork += "if os.fork(): os.wait()\nelse:\n    print('child', flush=True)\n    os._exit(0)"
    with open(reader, "rb") as lines, start(fork, writer):
        assert lines.read() == b"child\n"


def test_a_pipe_that_another_process_made_non_blocking_loses_nothing() -> None:
    reader, writer = os.pipe()
    os.set_blocking(writer, False)
    with open(reader, "rb") as lines, start("for i in range(99999): print(i)", writer) as process:
        assert len(lines.read().splitlines()) == 99999
        assert process.wait(WAIT_TIMEOUT) == 0
