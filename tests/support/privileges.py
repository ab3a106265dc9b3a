"""A fixture for each privilege that tests need. Without the privilege, it skips the test and gives the reason.

Each fixture tries the operation, because the user id proves nothing: in a container, even root cannot mount.
With ``REQUIRE_PRIVILEGES=1``, a missing privilege fails the test instead.
"""

import os
import shlex
import subprocess
import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import NoReturn

import pytest

from tests.support.platforms import IS_LINUX


def skip_or_fail(reason: str) -> NoReturn:
    """Skips a test that lacks a privilege, or fails it if privileges are required."""
    if os.environ.get("REQUIRE_PRIVILEGES"):
        pytest.fail(f"REQUIRE_PRIVILEGES is set, but this process {reason}", pytrace=False)
    pytest.skip(reason)


def why_fails(script: str, prefix: Sequence[str] = ()) -> str | None:
    """Runs a shell script in an empty directory, and returns its error, or None if it succeeds."""
    command = shlex.join([*prefix, "sh", "-c", script])
    with tempfile.TemporaryDirectory() as directory:
        result = subprocess.run(command, shell=True, cwd=directory, capture_output=True, text=True, check=False)
    if result.returncode == 0:
        return None
    return result.stderr.partition("\n")[0] or f"exit code {result.returncode}"


def probe(action: str, script: str, prefix: Sequence[str] = ()) -> None:
    """Skips or fails the test unless a shell script succeeds on Linux.

    Args:
        action: The words after "cannot" in the reason.
        script: Tries the action.
        prefix: A command that runs the shell, such as ``unshare``.
    """
    if not IS_LINUX:
        pytest.skip(f"needs Linux to {action}")
    if error := why_fails(script, prefix):
        skip_or_fail(f"cannot {action}: {error}")


@pytest.fixture(scope="session")
def may_mount() -> None:
    probe("mount a file system", "mkdir disk && mount -t tmpfs probe disk && umount disk")


@pytest.fixture
def mount_tmpfs(may_mount: None, tmp_path: Path) -> Iterator[Callable[..., None]]:
    """Yields a function that mounts a disk of ``size_mib`` MiB on a directory, until the test finishes.

    This fixture depends on ``tmp_path`` so that it unmounts the disks before pytest removes that directory.
    """
    with ExitStack() as mounts:

        def mount(directory: Path, size_mib: int) -> None:
            directory.mkdir(exist_ok=True)
            subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={size_mib}m", "small", directory], check=True)
            mounts.callback(subprocess.run, ["umount", "--lazy", directory], check=True)

        yield mount


@pytest.fixture(scope="session")
def mount_namespace() -> list[str]:
    """Returns the prefix for a command that may mount. Its mounts are private, and disappear when it exits."""
    script = "mount -t tmpfs probe ."
    prefix = ["unshare", "--mount"]
    if why_fails(script, prefix):
        prefix.append("--map-root-user")
    probe("mount in a new namespace", script, prefix)
    return prefix


@pytest.fixture(scope="session")
def time_namespace() -> list[str]:
    """Returns the prefix for a command with its own clocks. More options of ``unshare`` may follow it."""
    prefix = ["unshare", "--map-root-user", "--fork", "--time"]
    probe("create a time namespace", "true", [*prefix, "--boottime", "1"])
    return prefix


@pytest.fixture(scope="session")
def without_capabilities() -> list[str]:
    """Returns the prefix for a command that must obey file permissions, even as root."""
    prefix = ["setpriv", "--bounding-set=-all", "--inh-caps=-all"] if os.geteuid() == 0 else []
    probe("drop capabilities", "touch file && chmod 0 file && ! cat file", prefix)
    return prefix


@pytest.fixture(scope="session")
def may_switch_user() -> None:
    script = "touch file && chown 1:1 file && chmod 0 file && cat file && setpriv --reuid=1 --clear-groups true"
    probe("act as a second user", script)


@pytest.fixture(scope="session")
def may_lift_stack_limit() -> None:
    probe("lift the limit on the stack size", "ulimit -s unlimited")
