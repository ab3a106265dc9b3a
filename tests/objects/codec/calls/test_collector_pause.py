"""Pauses of the collector overlap, and leave the application's setting as it was."""

import gc
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from pyraft_lite.objects.codec.calls.collector_pause import with_collector_paused
from tests.support.timing import WAIT_TIMEOUT


@pytest.fixture(params=[True, False])
def setting(request):
    was_enabled = gc.isenabled()
    (gc.enable if request.param else gc.disable)()
    yield request.param
    (gc.enable if was_enabled else gc.disable)()


def test_no_thread_ends_the_pause_of_another(setting):
    check_overlapping_pauses(with_collector_paused, setting)


def check_overlapping_pauses(pause, setting):
    def look():
        time.sleep(0)
        return gc.isenabled()

    def sample(_):
        pause(look)
        return with_collector_paused(look)

    with ThreadPoolExecutor(4) as pool:
        assert not any(pool.map(sample, range(2000)))
    assert gc.isenabled() == setting


def test_an_exception_ends_a_pause(setting):
    with pytest.raises(ValueError, match="invalid literal"):
        with_collector_paused(int, "x")
    assert gc.isenabled() == setting


FORK = """
import gc, os, threading
from pyraft_lite.objects.codec.calls.collector_pause import with_collector_paused

threading.Thread(target=with_collector_paused, args=[threading.Event().wait], daemon=True).start()
while gc.isenabled():
    pass
if with_collector_paused(os.fork):
    os.wait()
print(gc.isenabled(), with_collector_paused(gc.isenabled), gc.isenabled())
"""


def test_a_forked_child_inherits_no_pause():
    child, parent = subprocess.check_output([sys.executable, "-c", FORK], text=True, timeout=WAIT_TIMEOUT).splitlines()
    assert (child, parent) == ("True False True", "False False False")
