"""Copies and comparisons of ``Settings`` distinguish a default from the same value given explicitly."""

import pickle
from copy import copy, deepcopy
from dataclasses import asdict, replace

import msgspec
import pytest

from pyraft_lite.core import Settings
from pyraft_lite.core.settings import Default

DEFAULTS = {
    "heartbeat_timeout": 1.0,
    "election_timeout": 1.0,
    "leader_lease_timeout": 0.5,
    "commit_timeout": 0.05,
    "max_append_entries": 1024,
    "max_in_flight": 2,
    "trailing_logs": 10240,
    "lease_reads": False,
    "clock_drift": 0.1,
    "shutdown_on_remove": True,
}


@pytest.mark.parametrize("codec", [msgspec.json, msgspec.msgpack])
def test_the_defaults_are_encoded_as_numbers(codec):
    encoded = codec.encode(Settings())
    assert codec.decode(encoded) == DEFAULTS
    assert codec.decode(encoded, type=Settings) == Settings(**DEFAULTS)


def test_equal_settings_have_the_same_quorum_timeout():
    assert Settings() != Settings(leader_lease_timeout=0.5)
    assert Settings() != Settings(lease_reads=True)
    assert Settings(heartbeat_timeout=0.5) == Settings(heartbeat_timeout=0.5, leader_lease_timeout=0.5)
    assert replace(Settings(), leader_lease_timeout=0.5).quorum_timeout == 0.5


@pytest.mark.parametrize(
    "clone", [copy, deepcopy, replace, lambda x: Settings(**asdict(x)), lambda x: pickle.loads(pickle.dumps(x))]
)
@pytest.mark.parametrize(("given", "timeout"), [({}, 1.0), (DEFAULTS, 0.5)])
def test_a_copy_distinguishes_defaults_from_explicit_values(clone, given, timeout):
    settings = clone(Settings(**given))
    assert settings in {Settings(**given)}
    assert settings.quorum_timeout == timeout
    assert isinstance(settings.max_in_flight, Default) == (not given)
