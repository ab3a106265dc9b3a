"""Nothing answers at the node's public address, as on a machine behind NAT."""

import pytest

from pyraft_lite import idempotency_key
from pyraft_lite.testing.processes import WAIT_TIMEOUT, free_ports
from tests.objects.hosting.workers.test_client import Tally
from tests.support.certificates import Authority
from tests.support.platforms import needs_loopback_range


@needs_loopback_range
@pytest.mark.parametrize(("interface", "has_tls"), [("0.0.0.0", False), ("127.0.0.1", True)])
def test_a_node_and_its_workers_use_the_listening_address(interface, has_tls, tmp_path, monkeypatch):
    public, private = free_ports(2)
    options = {
        "data": tmp_path / "data",
        "bootstrap": True,
        "listen": f"{interface}:{private}",
        "timeout": WAIT_TIMEOUT,
    }
    if has_tls:
        options["tls_peer_names"] = "tally"
        for name, value in Authority(tmp_path).variables("127.0.0.2", "tally").items():
            monkeypatch.setenv(name, value)
    else:
        options["tls_mode"] = "off"
    address = f"127.0.0.2:{public}"
    with Tally.node(address, **options), Tally.node(address, **options) as other:
        with idempotency_key("needs the newest cluster version"):
            assert other.add() == 1
        assert other.peek() == 1
        assert next(other.watch(other.peek)) == 1
