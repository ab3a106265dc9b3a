"""The differences between Linux and macOS that matter to tests. A test that needs Linux skips through this module."""

import os
import resource
import shutil
import subprocess
import sys

import pytest

from tests.support.sizes import size

IS_LINUX = sys.platform == "linux"

OPEN_FILES = 4096
"""Enough for the tests with many connections. The default of macOS is 256."""


def needs_linux(feature: str) -> pytest.MarkDecorator:
    """Returns a mark that skips a test on other systems, and names ``feature`` as the reason."""
    return pytest.mark.skipif(not IS_LINUX, reason=f"needs Linux for {feature}")


needs_proc = needs_linux("/proc")
needs_loopback_range = needs_linux("loopback addresses other than 127.0.0.1")

needs_zsh = pytest.mark.skipif(
    not shutil.which("zsh") and not os.environ.get("REQUIRE_ZSH"),
    reason="zsh is missing: run tests/interop/install zsh",
)
in_each_shell = pytest.mark.parametrize("shell", size(["bash"], ["bash", pytest.param("zsh", marks=needs_zsh)]))


def raise_open_files_limit() -> None:
    """Allows this process and its children ``OPEN_FILES``, as far as the hard limit permits."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = OPEN_FILES if hard == resource.RLIM_INFINITY else min(OPEN_FILES, hard)
    if soft < wanted:
        resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))


def process_ids() -> list[int]:
    """Returns the ids of all processes."""
    if IS_LINUX:  # A container may lack ps.
        return [int(name) for name in os.listdir("/proc") if name.isdigit()]
    return [int(pid) for pid in subprocess.check_output(["ps", "-A", "-o", "pid="]).split()]
