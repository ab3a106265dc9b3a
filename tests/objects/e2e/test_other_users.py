"""Without TLS, a node of a class serves only its own user and root."""

import re
import sys

from examples.classes.counter import Counter
from pyraft_lite.testing import LocalCluster
from tests.e2e import test_other_users
from tests.e2e.test_other_users import STRANGER, assert_explains, run_as, without_netlink
from tests.support.example_cluster import program

pytestmark = test_other_users.pytestmark


def test_a_client_of_a_class_fails_at_once(tmp_path):
    with LocalCluster(Counter, tmp_path, size=1) as cluster:
        script = (
            f"from examples.classes.counter import Counter; Counter.connect({cluster.addresses!r}, 1000).open().add()"
        )
        assert_explains(run_as(STRANGER, sys.executable, "-c", script).stderr)


def test_the_commands_for_a_class_fail_at_once(tmp_path):
    with LocalCluster(Counter, tmp_path, size=1) as cluster:
        result = run_as(STRANGER, *program("raftadmin"), "--timeout=1000", cluster.addresses, "methods")
    assert result.returncode
    assert_explains(" ".join((result.stdout + result.stderr).split()))


def test_an_embedded_node_that_is_denied_netlink_creates_no_directory(tmp_path):
    start = f"from examples.classes.counter import Counter; Counter.node('localhost:1', data='{tmp_path}/a').open()"
    errors = run_as(0, sys.executable, "-c", without_netlink("EPERM") + start).stderr
    assert re.search(r'ListenError: .* denies this process netlink .* set tls_mode="off"', errors)
    assert [*tmp_path.iterdir()] == []
