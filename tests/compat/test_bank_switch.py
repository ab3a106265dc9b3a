"""A bank that has stored request ids itself switches to ``Deduplicated``.

The recorded node has followed the manual's steps: it took a snapshot after the last deposit, and stopped. Its log also
has a retry whose first attempt precedes an older snapshot.
"""

from tests.compat.recorded import at_recorded_address, releases, service_cluster
from tests.e2e.test_deduplicated import BANK, balance, deposit
from tests.support.archives import unpack
from tests.support.platforms import needs_loopback_range


@needs_loopback_range
@at_recorded_address
@releases("bank.tar.xz")
def test_the_switch_keeps_the_balances(tmp_path, file):
    unpack(file, tmp_path)
    for expected in (200, 300):
        with service_cluster(BANK / "server.py", tmp_path) as cluster:
            assert [balance(cluster, account) for account in ("ada", "bob")] == [expected, 100]
            assert deposit(cluster, 4) == deposit(cluster, 4) == balance(cluster) == 300
