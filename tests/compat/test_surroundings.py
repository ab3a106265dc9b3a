"""Logged commands that depend on their thread, event loop or context replay as they first ran.

The recorded nodes were killed before their first snapshot.
"""

from pyraft_lite.testing.processes import WAIT_TIMEOUT
from tests.compat.kiosk import Importer, Kiosk
from tests.compat.recorded import ADDRESS, at_recorded_address, object_cluster, releases
from tests.support.archives import unpack
from tests.support.platforms import needs_loopback_range

RECORDED_SURROUNDINGS = {
    "thread": "MainThread",
    "starts daemons": "False",
    "loop runs": "True",
    "precision": 28,
    "handler": "SIG_DFL",
    "blocked signals": 0,
}

pytestmark = [needs_loopback_range, at_recorded_address]


@releases("kiosk.tar.xz")
def test_commands_that_use_the_loop_and_the_main_thread_replay(tmp_path, file):
    unpack(file, tmp_path)
    with object_cluster(Kiosk, tmp_path) as cluster, Kiosk.connect(ADDRESS, timeout=WAIT_TIMEOUT) as kiosk:
        kiosk.sell("cake")
        assert kiosk.all() == [257] * 20 + [407]
        assert kiosk.surroundings() == RECORDED_SURROUNDINGS
        cluster.wait_for(lambda: kiosk.notifications() >= {"task cake", "timer cake"}, "the task and the timer ran")


@releases("importer.tar.xz")
def test_commands_that_run_their_own_loop_replay(tmp_path, file):
    unpack(file, tmp_path)
    with object_cluster(Importer, tmp_path) as cluster, Importer.connect(ADDRESS, timeout=WAIT_TIMEOUT) as importer:
        assert importer.add("1") == 21
        assert "use self.log.time" not in cluster.nodes["a"].log.read_text()
        assert importer.announce() == (True, "north")
