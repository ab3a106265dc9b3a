"""The default run and ``--slow`` together are the whole suite, and a path or ``-k`` selects among all tests."""

import re
import subprocess
import sys
from itertools import chain
from pathlib import Path

from tests.support.selection import SLOW_LIST, find_slow, read_slow

ROOT = Path(__file__).parents[2]

TESTS = """
import time, pytest

def test_fast(): pass

@pytest.mark.parametrize("case", ["plain", pytest.param("marked", marks=pytest.mark.essential)])
def test_slow(case): time.sleep(0.3)
"""
MANY_TESTS = """
import pytest

pytestmark = pytest.mark.parametrize("case", range(20))

def test_alone(case): pass

@pytest.mark.xdist_group("group")
def test_grouped(case): pass
"""
CONFTEST = """
from tests.support import selection

selection.SLOW = 0.3
pytest_addoption, pytest_configure = selection.add_options, selection.configure
"""


def passing(directory, *arguments):
    """Runs the sample project, and returns the names of the tests that have passed."""
    command = [sys.executable, "-m", "pytest", "-rp", "-q", "--disable-plugin-autoload", *arguments]
    done = subprocess.run(command, cwd=directory, env={"PYTHONPATH": str(ROOT)}, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    return re.findall(r"PASSED \S+::test_(\S+)", done.stdout)


def test_each_option_selects_its_tests(tmp_path):
    (tmp_path / "pytest.ini").write_text("[pytest]\naddopts = --import-mode=importlib\n")
    (tmp_path / "conftest.py").write_text(CONFTEST)
    (tmp_path / "tests").mkdir()
    (tmp_path / "tests/test_sample.py").write_text(TESTS)
    everything = ["fast", "slow[plain]", "slow[marked]"]
    assert passing(tmp_path, "--all", "--record-slow") == everything
    assert read_slow(tmp_path) == {"tests/test_sample.py::test_slow"}
    assert passing(tmp_path) == ["fast", "slow[marked]"]
    assert passing(tmp_path, "--slow") == ["slow[plain]"]
    assert passing(tmp_path, "tests") == everything
    assert passing(tmp_path, "-k", "plain") == ["slow[plain]"]


def test_the_parts_hold_each_test_once_and_keep_a_group_together(tmp_path):
    (tmp_path / "conftest.py").write_text(CONFTEST)
    (tmp_path / "test_sample.py").write_text(MANY_TESTS)
    parts = [passing(tmp_path, "--all", f"--part={number}/3") for number in (1, 2, 3)]
    assert sorted(chain(*parts)) == sorted(passing(tmp_path, "--all"))
    assert sorted(sum("grouped" in name for name in part) for part in parts) == [0, 0, 20]
    assert all(any("alone" in name for name in part) for part in parts)


def test_each_listed_test_exists():
    missing = []
    for line in read_slow(ROOT):
        path, name, *_ = line.split("::")
        if not (ROOT / path).exists() or name not in (ROOT / path).read_text():
            missing.append(line)
    assert missing == [], f"rename or remove these in {SLOW_LIST}"


def test_a_file_of_slow_tests_keeps_its_fastest_one_if_that_is_affordable():
    durations = {"a::x[1]": 0.1, "a::x[2]": 1.5, "a::y": 2, "b::x@group": 2, "b::y": 3, "c::x[1]": 3, "c::x[2]": 3}
    assert find_slow(durations) == ["a::y", "b::y", "c::x"]
