"""Options accept their natural forms, and name a value that cannot work."""

from dataclasses import replace
from pathlib import Path

import pytest

from pyraft_lite import Config, NodeOptions, Settings

CONFIG = Config(local_id="a", local_address="a:1")
OPTIONS = NodeOptions(raft=CONFIG, directory=Path("data"), listen="a:1")


@pytest.mark.parametrize(
    ("name", "given", "expected"),
    [
        ("directory", "data", Path("data")),
        ("restore", "backup.tar", Path("backup.tar")),
        ("peers", "a:1, b:1", ("a:1", "b:1")),
        ("peers", iter(["a:1"]), ("a:1",)),
        ("join", None, ()),
    ],
)
def test_natural_form_is_converted(name, given, expected):
    assert getattr(replace(OPTIONS, **{name: given}), name) == expected


@pytest.mark.parametrize(
    ("owner", "name", "value"),
    [
        (OPTIONS, "directory", ""),
        (OPTIONS, "listen", 50051),
        (OPTIONS, "security", None),
        (OPTIONS, "peers", [("a", 1)]),
        (OPTIONS, "grpc_engine", "grpc"),
        (OPTIONS, "state_checks", "fix"),
        (OPTIONS, "bootstrap", "false"),
        (CONFIG, "local_id", 1),
        (CONFIG, "local_address", ("a", 1)),
        (CONFIG, "snapshot_threshold", "100"),
        (Settings(), "heartbeat_timeout", "1"),
    ],
)
def test_error_names_the_option(owner, name, value):
    with pytest.raises((TypeError, ValueError), match=f"{name}.* must be"):
        replace(owner, **{name: value})


def test_a_string_that_spells_false_is_rejected_in_the_settings():
    with pytest.raises(TypeError, match="lease_reads is the string 'false', must be a bool"):
        replace(OPTIONS, raft=replace(CONFIG, settings=Settings(lease_reads="false")))
