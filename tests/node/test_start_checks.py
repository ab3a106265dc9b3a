"""A starting node names the settings that are well-formed, but do not have the intended effect."""

import logging
import re
import socket

import pytest
from click.testing import CliRunner

from examples.counter import Counter
from grpc_lite.addresses import ListenError
from grpc_lite.server.engines import ENGINES
from pyraft_lite.core.settings import Default
from pyraft_lite.objects.server.command_line import read_arguments
from pyraft_lite.testing.processes import free_ports
from tests.certificates import Authority
from tests.compat.surface import PROGRAMS

FOREIGN = "192.0.2.7:5000"  # Reserved for documentation. The tests only try to bind it.
QUICK = {"heartbeat_timeout": 0.05, "election_timeout": 0.05, "leader_lease_timeout": 0.05}


@pytest.fixture(autouse=True)
def in_empty_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


async def start(address=None, data="data", **keywords):
    """Starts and stops a node."""
    async with Counter.node(address or f"localhost:{free_ports(1)[0]}", data=data, bootstrap=True, **QUICK, **keywords):
        pass


def warnings(caplog, text):
    return [
        each.getMessage() for each in caplog.records if each.levelno == logging.WARNING and text in each.getMessage()
    ]


@pytest.mark.parametrize(
    "value",
    ["disk  # fast", "disk\t#fast", '"disk" # fast', " # none", "disk # see a/b", '"disk', "disk ; fast", "$HOME/d"],
)
def test_a_new_data_directory_with_stray_text_is_rejected(value, tmp_path):
    result = CliRunner(env={"RAFT_ID": "a", "RAFT_DATA_DIR": value}).invoke(PROGRAMS["raft-example"], ["--restore=x"])
    assert re.search("'--raft_data_dir': .* seems to include a comment", result.stderr)
    assert not list(tmp_path.iterdir())


def test_a_new_id_with_a_comment_is_rejected(tmp_path):
    (tmp_path / "data").mkdir()
    result = CliRunner(env={"RAFT_ID": "a # first"}).invoke(PROGRAMS["raft-example"], ["--restore=x"])
    assert "'--raft_id': 'a # first' seems to include a comment" in result.stderr


@pytest.mark.parametrize("value", ["a # b", "a\r", "a ", '"a"'])
@pytest.mark.parametrize("keyword", ["data", "id"])
def test_a_class_rejects_stray_text_for_a_new_directory(keyword, value):
    with pytest.raises(ValueError, match=f"'--{keyword}'"):
        read_arguments(Counter, "a:1", **{"data": "data", keyword: value})


@pytest.mark.parametrize("name", ["C# projects", "a#1", "#1", "my data", "James'"])
def test_an_unusual_name_is_accepted(name, tmp_path):
    assert read_arguments(Counter, "a:1", data=name, id=name).directory == tmp_path / name


async def test_an_existing_directory_with_a_comment_is_used_with_a_warning(tmp_path, caplog):
    (tmp_path / "disk # fast").mkdir()
    await start(data="disk # fast/a")
    assert (tmp_path / "disk # fast/a/data.mdb").exists()
    assert len(warnings(caplog, "disk # fast/a' seems to include a comment")) == 1


@pytest.mark.parametrize(
    ("names", "listed", "warning"),
    [
        (["a"], "A,b", None),
        (["*.raft.test"], "*.raft.test", None),
        (["a"], "b,c", "certificate has a, localhost, but --tls_peer_names lists b, c: "),
        (
            ["*.raft.test"],
            "a.raft.test",
            "has *.raft.test, localhost, but --tls_peer_names lists a.raft.test (wildcards",
        ),
        (["127.0.0.1"], "127.0.0.1", "not its IP addresses"),
        (["a"], "a,b # nodes", "--tls_peer_names: 'b # nodes' seems to include a comment"),
    ],
)
async def test_a_node_warns_of_peer_names_that_do_not_match(names, listed, warning, tmp_path, caplog):
    authority = Authority(tmp_path)
    certificate, key = authority.issue(*names, "localhost", file="node")
    await start(tls_cert=certificate, tls_key=key, tls_ca=authority.file, tls_peer_names=listed)
    assert [warning in each for each in warnings(caplog, "--tls_peer_names")] == ([True] if warning else [])


@pytest.mark.parametrize("engine", ENGINES)
async def test_an_address_of_no_interface_names_listen(engine):
    with pytest.raises(ListenError, match=r"NAT .* --listen 0.0.0.0:5000 listens on all interfaces"):
        await start(FOREIGN, grpc_engine=engine)


@pytest.mark.parametrize("flag", ["listen", "http_address"])
async def test_an_address_that_cannot_be_bound_names_its_flag(flag):
    with pytest.raises(ListenError, match=f"correct --{flag}: --{flag} 0.0.0.0:5000"):
        await start(**{flag: FOREIGN})
    with socket.create_server(("127.0.0.1", 0)) as taken, pytest.raises(ListenError, match=f"in use; check --{flag}"):
        await start(data="other", **{flag: f"127.0.0.1:{taken.getsockname()[1]}"})


def test_only_the_default_of_trailing_logs_is_limited_by_bytes():
    default, given = (
        read_arguments(Counter, "a:1", data="a", trailing_logs=each).raft.settings for each in (None, 10240)
    )
    assert default == given
    assert [isinstance(each.trailing_logs, Default) for each in (default, given)] == [True, False]
