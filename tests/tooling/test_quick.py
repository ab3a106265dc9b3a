"""``--quick`` skips the tests that start a process, whichever way they start it."""

import subprocess
import sys
from pathlib import Path

from tests.support.quick import PATHS

ROOT = Path(__file__).parents[2]

TESTS = """
import asyncio, multiprocessing, os, subprocess, sys
import uvloop

def test_without_a_process(): pass
def test_subprocess(): subprocess.run(["true"])
def test_fork(): os.fork() or os._exit(0)
def test_multiprocessing(): multiprocessing.get_context("spawn").Process().start()
def test_uvloop(): uvloop.run(asyncio.create_subprocess_exec("true"))
def test_wrapped():
    try:
        subprocess.run(["true"])
    except BaseException as error:
        raise RuntimeError from error
def test_failure(): assert False
"""


def test_only_the_tests_that_start_a_process_are_skipped(tmp_path: Path) -> None:
    file = tmp_path / "test_sample.py"
    file.write_text(TESTS)
    command = [sys.executable, "-m", "pytest", "-p", "tests.conftest", "--quick", str(file)]
    result = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert "1 failed, 1 passed, 5 skipped" in result.stdout, result.stdout + result.stderr


def test_the_default_paths_exist() -> None:
    assert [path for path in PATHS if not (ROOT / path).exists()] == []
