"""Nodes and tools run on a CPython that was built without its optional libraries, as pyenv often builds it."""

import lzma
import subprocess
import sys

from pyraft_lite.testing.processes import free_ports

PROGRAM = """
import pkgutil, sys
sys.modules.update(dict.fromkeys("_bz2 _ctypes _curses _dbm _lzma _sqlite3 _tkinter _uuid _zstd readline".split()))
import grpc_lite, pyraft_lite, raftexample

for package in (grpc_lite, pyraft_lite, raftexample):
    for found in pkgutil.walk_packages(package.__path__, package.__name__ + "."):
        if not found.name.startswith(("pyraft_lite.sqlite", "pyraft_lite.admin.recovery")):
            __import__(found.name)
sys.argv[0] = "raftadmin"
pyraft_lite.admin.raftadmin.main()
"""


def test_all_modules_load_and_a_backup_in_xz_is_rejected_with_a_message(tmp_path):
    backup = tmp_path / "backup.xz"
    backup.write_bytes(lzma.compress(bytes(1024)))
    command = [sys.executable, "-c", PROGRAM, backup, "check"]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=100)
    assert "Traceback" not in ended.stderr, ended.stderr
    assert "expected a file of raftadmin backup" in ended.stderr


def test_a_node_without_the_http_extra_exits_before_it_touches_its_data(tmp_path):
    program = "import sys; sys.modules['aiohttp'] = None; from raftexample.start import main; main()"
    address, http = (f"localhost:{port}" for port in free_ports(2))
    flags = "--raft_id", "a", "--raft_bootstrap", "--address", address, "--http_address", http
    command = [sys.executable, "-c", program, *flags, "--raft_data_dir", tmp_path]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=100)
    assert ended.returncode == 1
    assert ended.stderr.endswith("--http_address needs the package aiohttp: install pyraft-lite[http]\n")
    assert list(tmp_path.iterdir()) == []
