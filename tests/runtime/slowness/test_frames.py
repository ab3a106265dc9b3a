"""Reading the stack of a running thread does no harm."""

import subprocess
import sys

import pytest

from pyraft_lite.runtime.slowness.frames import stack_of, traceback_of
from tests.support.timing import WAIT_TIMEOUT

PROGRAM = """
import copy, gc, random, sys, threading, time
from pyraft_lite.runtime.slowness import frames

class Part:
    def __init__(self, parent, depth):
        self.parent = parent
        self.children = [Part(self, depth - 1)] if depth else []
    def __del__(self):
        if self.parent is None:
            time.sleep(0.0001)

def work():
    while True:
        copy.deepcopy(Part(None, random.randrange(60)))

gc.set_threshold(50, 1, 1)
sys.setswitchinterval(0.0001)
thread = threading.Thread(target=work, daemon=True)
thread.start()
for _ in range(1000):
    time.sleep(0.0001)
    assert getattr(frames, sys.argv[1])(thread.ident)
"""


@pytest.mark.parametrize("function", ["stack_of", "traceback_of"])
def test_sampling_survives_finalizers_that_release_the_gil(function):
    assert subprocess.call([sys.executable, "-c", PROGRAM, function], timeout=WAIT_TIMEOUT) == 0


def test_a_thread_that_has_exited_has_no_stack():
    assert stack_of(0) == traceback_of(0) == ""
