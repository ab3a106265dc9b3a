"""A process that is forked while its parent's node is at work, as under gunicorn's ``--preload``."""

import subprocess
import sys

from pyraft_lite.testing.processes import free_ports

PROGRAM = """
import faulthandler, io, logging, os, sys, threading, time
from grpc_lite import fork_guard
from pyraft_lite.store import Store

fork_guard.TIMEOUT = 60
is_logging = threading.Event()

class SlowFile(io.FileIO):
    def write(self, data):
        if b"entering leader state" in bytes(data):
            is_logging.set()
            time.sleep(0.5)
        return super().write(data)

def fork():
    is_logging.wait()
    if not (child := os.fork()):
        faulthandler.dump_traceback_later(20, exit=True)
        logging.info("the worker has started")
        os._exit(0)
    os.waitpid(child, 0)

logging.basicConfig(level=logging.INFO, stream=io.TextIOWrapper(io.BufferedWriter(SlowFile(1, "w", closefd=False))))
forking = threading.Thread(target=fork)
forking.start()
with Store.node(sys.argv[1], data=sys.argv[2], peers=[sys.argv[1]]):
    forking.join()
"""


def test_a_worker_does_not_inherit_the_lock_of_the_stream_to_which_the_node_logs(tmp_path):
    command = [sys.executable, "-c", PROGRAM, f"127.0.0.1:{free_ports(1)[0]}", tmp_path]
    result = subprocess.run(command, capture_output=True, text=True, timeout=100, check=True)
    assert "the worker has started" in result.stdout, result.stderr
