"""Only an address that is loopback on every machine counts as loopback (R21)."""

import pytest

from pyraft_lite.core.loopback import is_loopback


@pytest.mark.parametrize(
    "host", ["localhost", "LocalHost", "localhost.localdomain", "a.localhost", "127.0.1.1", "[::1]"]
)
def test_a_loopback_host_is_recognized(host):
    assert is_loopback(f"{host}:50051")


@pytest.mark.parametrize("host", ["node1", "localhost2", "127.example.com", "192.0.2.1", "[2001:db8::1]"])
def test_any_other_host_may_work_across_machines(host):
    assert not is_loopback(f"{host}:50051")
