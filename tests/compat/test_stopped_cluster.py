"""A cluster whose release allows no rolling upgrade stops as a whole, and continues with its data.

The three recorded nodes were killed after one payment, before cluster version 4 existed.
"""

from contextlib import ExitStack

import pytest

from pyraft_lite import idempotency_key
from pyraft_lite.testing import LocalCluster
from tests.compat.mixed_cluster import PATIENT
from tests.compat.recorded import ADDRESS, at_recorded_address, releases
from tests.compat.till import Payment, Till
from tests.support.archives import unpack
from tests.support.platforms import needs_loopback_range

ADDRESSES = {"a": ADDRESS, "b": "127.77.0.1:20078", "c": "127.77.0.1:20079"}


@pytest.mark.timeout(300)
@needs_loopback_range
@at_recorded_address
@releases("cluster.tar.xz")
def test_a_killed_cluster_continues_although_a_member_stays_down(tmp_path, file):
    unpack(file, tmp_path)
    cluster = LocalCluster(Till, tmp_path, flags=PATIENT)
    for name, address in ADDRESSES.items():
        cluster.nodes[name].address = address
    with ExitStack() as stack:
        stack.push(cluster)  # Entering it would start all nodes.
        cluster.start("a")
        cluster.start("b")
        till = stack.enter_context(Till.connect(cluster.addresses, timeout=60))
        with idempotency_key("needs cluster version 4"):
            till.pay((Payment(2),))
        cluster.start("c")
        cluster.wait_until_equal()
        assert till.cents() == [1, 2]
