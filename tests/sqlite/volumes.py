"""A small volume for each of three nodes."""

import os
import shutil
import subprocess
import sys
from contextlib import ExitStack

import pytest

from pyraft_lite.runtime.space import MIB

VOLUME = 160 * MIB
FLOOR = VOLUME // 8


@pytest.fixture
def volumes(tmp_path):
    if sys.platform != "linux" or os.geteuid() != 0:
        pytest.skip("only root on Linux can mount a small disk")
    with ExitStack() as mounts:
        for name in "abc":
            (tmp_path / name).mkdir()
            subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={VOLUME}", "small", tmp_path / name], check=True)
            mounts.callback(subprocess.run, ["umount", "--lazy", tmp_path / name], check=True)
        yield tmp_path


def leave_free(volume, size):
    with (volume / "filler").open("ab") as filler:
        filler.write(bytes(max(shutil.disk_usage(volume).free - size, 0)))
