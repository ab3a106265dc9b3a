"""A process can fork while its other threads use TLS."""

import subprocess
import sys
from pathlib import Path

from tests.support.certificates import Authority
from tests.support.sizes import size

PRELUDE = """
import contextlib, faulthandler, os, ssl, sys, threading, time

def start(function):
    thread = threading.Thread(target=function, daemon=True)
    thread.start()
    return thread

def in_child(function):
    if not (child := os.fork()):
        faulthandler.dump_traceback_later(30, exit=True)
        function()
        os._exit(0)
    assert os.waitpid(child, 0)[1] == 0
"""

HANDSHAKES = """
from grpc_lite import fork_guard
from grpc_lite.tls import Tls

fork_guard.TIMEOUT = 60
forks, *files = sys.argv[1:]
done = threading.Event()

def talk():
    tls, up, down = Tls(*files), ssl.MemoryBIO(), ssl.MemoryBIO()
    for _ in range(2):
        client, server = tls.client.wrap_bio(down, up, False, "node"), tls.server.wrap_bio(up, down, True)
        for side in (client, server) * 2:
            with contextlib.suppress(ssl.SSLWantReadError):
                side.do_handshake()
        client.write(b"x")
        assert server.read() == b"x"

def keep_talking():
    while not done.is_set():
        talk()

def note_threads_in_ssl():
    in_ssl.extend(each for each in sys._current_frames().values() if each.f_code.co_filename == ssl.__file__)

in_ssl, threads = [], [start(keep_talking) for _ in range(2)]
for _ in range(int(forks)):
    in_child(talk)
done.set()
for thread in threads:
    thread.join()
assert not in_ssl, in_ssl
"""

IMPORTS = """
import logging, pathlib
import pyraft_lite.admin.raftadmin, pyraft_lite.node.node, pyraft_lite.clients.grpcio_channel
from grpc_lite.tls import Tls

def loaded():
    return {name for name in sys.modules if name.startswith("cryptography")}

def reload():
    key.write_bytes(other_key.read_bytes())
    assert "does not belong" in tls.refresh().reason
    assert loaded() == before, loaded() - before

logging.disable()
assert not loaded()
certificate, key, authority, other_key = map(pathlib.Path, sys.argv[1:])
tls, before = Tls(certificate, key, authority), loaded()
in_child(reload)
"""

STUCK_CALL = """
from grpc_lite import fork_guard

fork_guard.TIMEOUT = 0.01
entered = threading.Event()
start(fork_guard.delays_forks(lambda: entered.set() or time.sleep(600)))
entered.wait()
fork_guard.delays_forks(in_child)(fork_guard.delays_forks(int))
"""

CALL_IN_HANDLER = """
from grpc_lite import fork_guard

fork_guard.TIMEOUT = 0.01
results = []
call = fork_guard.delays_forks(lambda: results.append(1))
in_child(call)
assert results == [1]
"""


def run(program: str, *arguments: object, before_fork: str = "None") -> None:
    """Runs a program. The expression ``before_fork`` runs after the guard's handler, which is registered later."""
    program = f"{PRELUDE}\nos.register_at_fork(before=lambda: {before_fork})\n{program}"
    command = [sys.executable, "-W", "ignore::DeprecationWarning", "-c", program, *map(str, arguments)]
    result = subprocess.run(command, capture_output=True, text=True, timeout=size(100, 1000))
    assert (result.returncode, result.stderr) == (0, "")


def test_a_child_can_use_tls_after_a_fork_during_handshakes(tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    run(HANDSHAKES, size(15, 300), *authority.issue("node"), authority.file, before_fork="note_threads_in_ssl()")


def test_cryptography_is_imported_with_the_first_tls_and_not_by_a_child(tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    _, other_key = authority.issue("other")
    run(IMPORTS, *authority.issue("node"), authority.file, other_key)


def test_a_stuck_call_does_not_prevent_a_fork() -> None:
    run(STUCK_CALL)


def test_a_fork_handler_may_wait_for_a_call() -> None:
    run(CALL_IN_HANDLER, before_fork="start(call).join()")
