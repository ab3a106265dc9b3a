"""A program's own ``--history`` or ``RAFT_HISTORY`` wins over the library's, as does ``--slow_call_time``."""

import asyncio

import click
import pytest
from click.testing import CliRunner

from pyraft_lite import Program, node_program
from pyraft_lite.node import command_line

DAY = 24 * 3600

pytestmark = pytest.mark.parametrize("kind", [Program, click.Command])


@pytest.fixture
def run(kind, monkeypatch, tmp_path):
    """Returns the output of a program that prints the node's option and its own."""
    monkeypatch.setattr(command_line, "write_in_background", lambda: None)
    monkeypatch.setattr(command_line, "configure", lambda *_: None)
    monkeypatch.setitem(command_line.node_flags.__kwdefaults__, "runner", asyncio.run)

    def run(decorators, *flags, shown="history", **variables):
        async def main(options, history=None, versions=None, slow_call_time=None):
            click.echo(f"{getattr(options, shown):g} {history or versions or slow_call_time}")

        for decorate in (*decorators, click.command(cls=kind)):
            main = decorate(main)
        return CliRunner().invoke(main, ["--raft_id=a", f"--raft_data_dir={tmp_path}", *flags], env=variables).output

    return run


def test_the_flag_sets_the_option(run):
    assert run([node_program()]) == f"{DAY} None\n"
    assert run([node_program()], "--history=0s") == "0 None\n"
    assert "is negative" in run([node_program()], "--history=-1s")


@pytest.mark.filterwarnings("ignore:The parameter --history is used more than once")  # From a plain click.Command.
@pytest.mark.parametrize("order", [list, reversed])
@pytest.mark.parametrize("name", ["history", "versions"])
def test_the_programs_own_option_wins(run, kind, order, name):
    def with_option(flag, **settings):
        return order([node_program(), click.option(flag, name, **settings)])

    assert run(with_option("--history"), "--history=all") == f"{DAY} all\n"
    assert run(with_option("--history"), "--help").count("--history") == 1
    assert run(with_option("--keep", envvar="RAFT_HISTORY"), RAFT_HISTORY="all") == f"{DAY} all\n"
    assert run(with_option("--keep"), "--keep=all", "--history=1s") == "1 all\n"
    if kind is Program:
        assert run(with_option("--history"), RAFT_HISTORY="all") == f"{DAY} all\n"


@pytest.mark.filterwarnings("ignore:The parameter --slow_call_time is used more than once")
def test_slow_call_time_sets_the_option_unless_the_program_has_its_own(run):
    assert run([node_program()], "--slow_call_time=250ms", shown="slow_call_time") == "0.25 None\n"
    assert "-2s is negative: want a duration such as 1s" in run([node_program()], "--slow_call_time=-2s")
    with_own = [node_program(), click.option("--slow_call_time")]
    assert run(with_own, "--slow_call_time=never", shown="slow_call_time") == "1 never\n"
