"""The thorough sizes get a longer timeout, unless a test asks for less than the usual one."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

TESTS = """
import pytest

pytestmark = pytest.mark.timeout(300)

def test_marked_by_its_module(): pass

@pytest.mark.timeout(600)
def test_marked(): pass

@pytest.mark.timeout(3600)
def test_very_long(): pass

@pytest.mark.timeout(10)
def test_of_a_deadlock(): pass
"""
CONFTEST = """
from tests.conftest import pytest_itemcollected

def pytest_timeout_set_timer(settings):
    print(f"limit={settings.timeout:.0f}")
"""


@pytest.mark.parametrize(
    ("thorough", "expected"), [("", [300, 600, 3600, 10, 120]), ("1", [1800, 1800, 3600, 10, 1800])]
)
def test_a_request_for_more_time_never_shortens_the_timeout(tmp_path, thorough, expected):
    (tmp_path / "pytest.ini").write_text("[pytest]\ntimeout = 120\n")
    (tmp_path / "conftest.py").write_text(CONFTEST)
    (tmp_path / "test_marked.py").write_text(TESTS)
    (tmp_path / "test_unmarked.py").write_text("def test_unmarked(): pass")
    environment = {"PATH": os.environ["PATH"], "PYTHONPATH": str(Path(__file__).parents[2]), "THOROUGH": thorough}
    command = [sys.executable, "-m", "pytest", "-s", "--disable-plugin-autoload", "-p", "pytest_timeout"]
    output = subprocess.check_output(command, cwd=tmp_path, env=environment, text=True)
    assert [int(limit) for limit in re.findall(r"limit=(\d+)", output)] == expected
