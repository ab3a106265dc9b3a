"""A process set up for a node."""

import json
import subprocess
import sys

import pytest

from grpc_lite.server.connections import OTHER_FILES
from grpc_lite.server.listener import MAX_HANDSHAKES
from tests.support.privileges import skip_or_fail, why_fails

SCRIPT = """
import gc, json, sys
from pyraft_lite.program.process import run_process

async def main():
    print(json.dumps([sys.getswitchinterval(), gc.get_threshold()[0], gc.get_freeze_count()]))
    if sys.argv[1:]:
        raise KeyError("what main raises")

run_process(main())
"""


def test_threads_and_garbage_are_seen_to_as_a_node_wants_it() -> None:
    done = subprocess.run([sys.executable, "-c", SCRIPT], capture_output=True, text=True, timeout=60, check=True)
    interval, threshold, frozen = json.loads(done.stdout)
    assert interval < 0.001
    assert threshold > 5_000
    assert frozen > 1000


def test_run_process_raises_the_error_of_main() -> None:
    with pytest.raises(subprocess.CalledProcessError) as failure:
        subprocess.run([sys.executable, "-c", SCRIPT, "x"], capture_output=True, text=True, timeout=60, check=True)
    assert "what main raises" in failure.value.stderr


def test_no_file_takes_the_place_of_a_closed_standard_stream() -> None:
    script = """
import os
from pyraft_lite.program.process import run_process

# Older versions of grpcio open an eventfd when they are imported.
closed = [number for number in range(3) if not os.path.exists(f"/dev/fd/{number}")]
assert 2 in closed

async def main():
    assert all(os.path.samestat(os.fstat(number), os.stat(os.devnull)) for number in closed)

run_process(main())
"""
    closed = ["sh", "-c", 'exec "$@" <&- >&- 2>&-', "-"]
    subprocess.run([*closed, sys.executable, "-c", script], timeout=60, check=True)


def test_clients_and_handshakes_leave_open_files_for_storage() -> None:
    assert MAX_HANDSHAKES + 256 <= OTHER_FILES


LIMITS = """
from pyraft_lite.program.process import allow_open_files
from grpc_lite.server.server import AsyncioServer

allow_open_files()

async def main():
    print(AsyncioServer().max_clients)

import asyncio
asyncio.run(main())
"""


@pytest.mark.parametrize(
    ("limits", "clients", "warning"),
    [
        ("ulimit -Sn 1024; ulimit -Hn 16384", 11904, ""),
        ("ulimit -n 1024", 384, "only 1024 open files are permitted, so at most 384 clients can connect"),
        ("ulimit -n 100", 37, "only 100 open files are permitted, so at most 37 clients can connect"),
    ],
)
def test_the_limit_of_clients_follows_the_permitted_open_files(limits: str, clients: int, warning: str) -> None:
    if error := why_fails(limits):
        skip_or_fail(f"cannot raise the limit on open files: {error}")
    command = ["sh", "-c", f'{limits}; exec "$@"', "-", sys.executable, "-c", LIMITS]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=True)
    assert int(done.stdout) == clients
    assert done.stderr.startswith(warning)
    assert done.stderr.count("\n") == bool(warning)
