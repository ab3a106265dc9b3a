"""Builds the distributions from a copy of the working tree, so that stale build products cannot get into them."""

import shutil
import subprocess
import sys
from pathlib import Path
from typing import NamedTuple

from tests.docs.walk_through import ROOT

UV = [sys.executable, "-m", "uv"]


class Distributions(NamedTuple):
    sdist: Path
    wheel: Path


def copy_project(directory: Path) -> Path:
    """Copies the files that git tracks into the directory, and returns the directory."""
    for name in subprocess.check_output(["git", "ls-files"], cwd=ROOT, text=True).splitlines():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / name, directory / name)
    return directory


def build(project: Path) -> Distributions:
    """Builds the source distribution, and then the wheel from the source distribution."""
    subprocess.run([*UV, "build", "--python", sys.executable], cwd=project, check=True)
    (sdist,) = project.glob("dist/*.tar.gz")
    (wheel,) = project.glob("dist/*.whl")
    return Distributions(sdist, wheel)
