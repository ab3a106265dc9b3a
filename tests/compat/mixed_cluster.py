"""The sources of previous releases, from the repository's history, and a cluster that mixes them with today's."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from pyraft_lite.testing import LocalCluster
from tests.compat.till import Till
from tests.docs.walk_through import ROOT
from tests.support.archives import unpack

NEWEST_PYTHON = os.environ.get("NEWEST_PYTHON")
"""Set only while the tests run on the lowest versions of the dependencies."""

PATIENT = tuple(f"--{name}_timeout=2s" for name in ("heartbeat", "election", "leader_lease"))


def sources_of(release, tmp_path, *other_paths):
    if NEWEST_PYTHON:
        pytest.skip("previous releases need newer dependencies than the lowest")
    archive = tmp_path / "old.tar"
    command = ["git", "archive", "--output", archive, release, "src", *other_paths]
    if not shutil.which("git") or subprocess.run(command, cwd=ROOT, capture_output=True, check=False).returncode:
        give_up = pytest.fail if os.environ.get("REQUIRE_GIT_HISTORY") else pytest.skip
        give_up(f"needs the commit {release}: run git fetch --unshallow")
    unpack(archive, tmp_path / "old")
    return tmp_path / "old/src"


class MixedCluster(LocalCluster):
    def __init__(self, directory: Path, old_sources: Path, kind: type = Till, size: int = 2):
        super().__init__(kind, directory, size)
        self.old = {*self.nodes}
        self.sources = old_sources

    def command(self, node):
        python, flag, program, *arguments = super().command(node)
        if node.name in self.old:
            program = program.replace("sys.path = [", f"sys.path = [{str(self.sources)!r}, ")
        return [python, flag, program, *arguments]

    @staticmethod
    def _run(command, log):
        """Starts an interpreter: the forks of other tests have imported today's sources."""
        return subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def lead(self, name):
        address = self.nodes[name].address
        if (leader := self.leader()) != name:
            self.operate(leader, "LeadershipTransferToServer", id=address, address=address)
        self.wait_for(lambda: self.leader() == name, f"{name} leads")

    def upgrade(self, name):
        self.stop(name)
        self.old.remove(name)
        self.start(name)

    def pay_with_old_client(self):
        program = f"""
from tests.compat.till import Payment, Till
with Till.connect({self.addresses!r}, timeout=30) as till:
    assert till.pay((Payment(1),)) == (Payment(1),)
"""
        path = os.pathsep.join(map(str, (self.sources, ROOT)))
        subprocess.run([sys.executable, "-c", program], env=os.environ | {"PYTHONPATH": path}, check=True)
