"""``python -m pyraft_lite.store``, with the Python code and the shell commands of its guide."""

import re
import shlex
import sys
from pathlib import Path

from pyraft_lite.store import Store
from pyraft_lite.testing.processes import WAIT_TIMEOUT, LocalNode, ProcessCluster, begin_cluster
from tests.docs.walk_through import ROOT
from tests.support.programs import run_program


class StoreCluster(ProcessCluster):
    def command(self, node: LocalNode) -> list[str]:
        flags = ["--data", str(self.directory / node.name), "--peers", self.addresses]
        return [sys.executable, "-m", "pyraft_lite.store", node.address, *flags]


def test_the_guide_works_and_keys_survive_a_crash_until_they_expire(tmp_path: Path) -> None:
    guide = (ROOT / "docs/classes/coordination.md").read_text().partition("## The key-value store")[2]
    with StoreCluster(tmp_path, "a") as cluster:
        address = cluster.addresses
        begin_cluster(tmp_path / "a", address, address)
        cluster.start("a")
        names = {"NODES": address, "__name__": __name__}
        exec("".join(re.findall(r"```python\n(.*?)```", guide, re.DOTALL)), names)
        assert names["sessions"] == {"session/7": {"user": "Ada"}}
        cluster.operate("a", "Snapshot")
        for arguments, output in re.findall(r"\$ raftadmin \S+ (.*)\n(.*\n)", guide):
            result = run_program("raftadmin", address, *shlex.split(arguments))
            assert result.stdout == output, result.stderr
        cluster.kill("a")
        cluster.start("a")
        with Store.connect(address, WAIT_TIMEOUT) as store:
            assert store.increment("visits") == 2
            assert store.get_local("visits") == 2
            values = store.watch(Store.get, "session/7")
            assert next(values) == {"user": "Ada"}
            store.set("session/7", {"user": "Ada"}, ttl=0.2)
            assert next(values) is None
            assert store.get_local("session/7", ...) is ...
