"""Runs a system on the sources of a different commit, for ``--base``."""

import subprocess
from pathlib import Path
from typing import Any

from bench.systems.clusters import ROOT
from pyraft_lite.testing.processes import LocalNode


def extract(commit: str, directory: Path) -> Path:
    """Extracts ``src`` of a commit into ``directory``, and returns its path.

    Raises:
        ValueError: There is no such commit, or it lacks one of the packages.
    """
    # Python would import a missing package from the working tree, and so compare the tree with itself.
    packages = ["src/grpc_lite", "src/pyraft_lite", "src/raftexample"]
    command = ["git", "archive", "--end-of-options", commit, *packages]
    archive = subprocess.run(command, cwd=ROOT, capture_output=True, check=False)
    if archive.returncode:
        raise ValueError(f"{commit!r} must be a commit with {', '.join(packages)}: {archive.stderr.decode().strip()}")
    subprocess.run(["tar", "--extract", "--directory", directory], input=archive.stdout, check=True)
    return directory / "src"


def on_sources(system: Any, sources: Path, name: str) -> Any:
    """Returns a variant of ``system``, with the title ``name``, whose processes import from ``sources``."""

    class Variant(system):
        title = name

        def command(self, node: LocalNode) -> list[str]:
            return ["env", f"PYTHONPATH={sources}", *super().command(node)]

    Variant.sources = sources
    return Variant
