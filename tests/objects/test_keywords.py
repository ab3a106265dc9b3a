"""The keyword arguments of a node inside a program."""

import re
from datetime import timedelta
from functools import partial, wraps
from pathlib import Path

import pytest

from examples.classes.counter import Counter
from pyraft_lite import serve
from pyraft_lite.locks import Locks
from pyraft_lite.objects.hosting.command_line import read_arguments
from pyraft_lite.objects.keywords import NodeKeywords
from pyraft_lite.testing.processes import free_ports

DURATIONS = ("heartbeat_timeout", "election_timeout", "leader_lease_timeout", "commit_timeout", "snapshot_interval")


def read(**keywords):
    return read_arguments(Counter, "a:1", data="data", **keywords)


def test_the_typed_keywords_are_the_flags() -> None:
    with pytest.raises(ValueError, match="unknown keyword 'pears': want one of ") as raised:
        read(pears="b:1")
    flags = re.findall(r"\w+", str(raised.value).partition("one of")[2])
    assert {*flags} == {*NodeKeywords.__annotations__, "data", "peers", "timeout", "on_leader", "version"}


@pytest.mark.parametrize("duration", [2, 2.0, timedelta(seconds=2), "2000ms"])
def test_a_duration_is_seconds_a_timedelta_or_a_string(duration) -> None:
    options = read(**dict.fromkeys(DURATIONS, duration))
    assert options == read(**dict.fromkeys(DURATIONS, "2s"))
    assert options.raft.settings.heartbeat_timeout == options.raft.snapshot_interval == 2


@pytest.mark.parametrize("duration", [0, -1.0, 1e-9, 1e30, float("inf"), float("nan"), True, "2"])
def test_an_invalid_duration_is_named(duration) -> None:
    with pytest.raises(ValueError, match="heartbeat_timeout"):
        read(heartbeat_timeout=duration)


def test_values_may_be_strings_or_empty() -> None:
    assert read(trailing_logs=0, join=["b:1", "c:1"]) == read(trailing_logs="0", join="b:1,c:1")
    assert read(trailing_logs=0).raft.settings.trailing_logs == 0
    assert read(bootstrap=True).bootstrap
    assert read(restore=Path("backup")).restore == Path("backup").absolute()
    assert read(**dict.fromkeys(NodeKeywords.__annotations__)) == read(bootstrap=False, listen="", join=[]) == read()


async def work(counter, token, pool): ...


async def generator(counter, token):
    yield


@pytest.mark.parametrize("start", [partial(serve, Counter), partial(Counter.node, "a:1", data="data")])
@pytest.mark.parametrize(
    ("keywords", "error", "text"),
    [
        ({"version": 1.2}, TypeError, "version=1.2: want a string"),
        ({"version": "1" * 101}, ValueError, "at most 100 printable"),
        ({"version": "1.2\n"}, ValueError, "at most 100 printable"),
        ({"on_leader": lambda counter, token: None}, TypeError, "want `async def work"),
        ({"on_leader": generator}, TypeError, "want `async def work"),
        ({"on_leader": lambda counter, token, stop: (yield)}, TypeError, "must not yield"),
        ({"on_leader": wraps(work)(lambda *args: work(*args))}, TypeError, "its decorator must return a coroutine"),
        ({"on_leader": "work"}, TypeError, "on_leader='work': want `async def work"),
        ({"on_leader": work}, TypeError, "missing a required argument: 'pool'"),
    ],
)
def test_an_invalid_version_or_work_is_rejected_at_once(start, keywords, error, text) -> None:
    with pytest.raises(error, match=text):
        start(**keywords)


def test_serve_explains_how_to_combine_classes() -> None:
    for arguments in [(Counter, Locks), ([Counter, Locks],)]:
        with pytest.raises(TypeError, match=r"@dataclass\nclass App\(Counter, Locks\):"):
            serve(*arguments)
    with pytest.raises(TypeError, match="on_leader=work"):
        serve(Counter, work)


def test_the_tls_variables_apply(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RAFT_TLS_CERT", "a.pem")
    with pytest.raises(ValueError, match="TLS needs three files"):
        read()


@pytest.mark.parametrize("timeout", [0.1, timedelta(milliseconds=100), "100ms"])
def test_the_timeout_of_calls_is_a_duration(timeout, tmp_path: Path) -> None:
    address, other = (f"127.0.0.1:{port}" for port in free_ports(2))
    with (
        Counter.node(address, data=tmp_path, peers=[other], timeout=timeout) as counter,
        pytest.raises(TimeoutError, match=r"within 0\.1 s|not sent"),
    ):
        counter.read()
