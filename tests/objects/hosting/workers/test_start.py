"""Programs in which an embedded node must not start, or starts with a warning."""

import subprocess
import sys

from pyraft_lite.testing.processes import WAIT_TIMEOUT, free_ports
from tests.support.forks import run_forked

CLASS = """
import sys
from pyraft_lite import Replicated, command

class Till(Replicated):
    @command
    def sell(self) -> int:
        return self._price()

    def _price(self):
        return with_tax(100)
"""
HELPER = "def with_tax(cents): return cents + 7"
OPEN = "till = Till.node(sys.argv[1], data=sys.argv[2], peers=sys.argv[1], timeout=60).open()"


def program(directory, *parts):
    return "-c", "\n".join([*parts, "print('sold for', till.sell())"]), f"127.0.0.1:{free_ports(1)[0]}", directory


def test_a_node_does_not_open_above_a_helper_of_its_commands(tmp_path):
    for placeholder in ("", "with_tax = None"):
        _, output = run_forked(*program(tmp_path, CLASS, placeholder, OPEN, HELPER))
        assert "the command sell uses with_tax, which __main__ defines only after" in output
    _, output = run_forked(*program(tmp_path, CLASS, HELPER, OPEN))
    assert "sold for 107" in output


def test_an_import_below_open_is_rejected_only_if_it_changes_a_name(tmp_path):
    imports, helper = "import math; from math import ceil", "def with_tax(cents): return ceil(cents + math.tau)"
    _, output = run_forked(*program(tmp_path, CLASS, "import math; ceil = int", helper, OPEN, imports))
    assert "the command sell uses ceil" in output
    _, output = run_forked(*program(tmp_path, CLASS, imports, helper, OPEN, imports))
    assert "sold for 107" in output


def test_gevent_gets_an_error_with_the_alternative(tmp_path):
    arguments = program(tmp_path, "from gevent import monkey; monkey.patch_all()", CLASS, HELPER, OPEN)
    result = subprocess.run([sys.executable, *arguments], capture_output=True, text=True, timeout=3 * WAIT_TIMEOUT)
    assert "use connect() here" in result.stderr
    assert (result.returncode, result.stdout) == (1, "")


def test_a_worker_without_the_http_extra_fails_before_it_waits_for_its_turn(tmp_path):
    without_aiohttp = "import sys; sys.modules['aiohttp'] = None"
    opening = OPEN.replace("timeout=60", "http_address='127.0.0.1:1'")
    arguments = program(tmp_path / "data", without_aiohttp, CLASS, HELPER, opening)
    result = subprocess.run([sys.executable, *arguments], capture_output=True, text=True, timeout=3 * WAIT_TIMEOUT)
    assert "--http_address needs the package aiohttp: install pyraft-lite[http]" in result.stderr
    assert not (tmp_path / "data").exists()
