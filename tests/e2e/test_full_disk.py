"""Nodes on small disks that become full: no node dies, and no acknowledged word is lost (R18)."""

import contextlib
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import grpc
import pytest

from tests.e2e.harness import FLAGS, add_word
from tests.interop.mixed_cluster import MixedCluster
from tests.support.example_cluster import ExampleCluster
from tests.support.log_node import show

pytestmark = pytest.mark.timeout(180)

NODES = ("nodeA", "nodeB", "nodeC")


@pytest.fixture
def cluster(tmp_path: Path, mount_tmpfs: Callable[..., None]) -> Iterator[MixedCluster]:
    """A cluster that keeps all words, of which each node has a disk of its own."""
    for name in NODES:
        mount_tmpfs(tmp_path / name, size_mib=64)
    with MixedCluster(tmp_path, NODES, FLAGS) as cluster:
        cluster.form()
        yield cluster


def fill(disk: Path) -> Path:
    """Leaves no room on a disk; returns the file to delete to make room again."""
    ballast = disk / "ballast"
    with ballast.open("wb", buffering=0) as file, contextlib.suppress(OSError):
        while True:
            file.write(bytes(4096))
    return ballast


class Words:
    """Long words, each another one, so that a log grows quickly; :attr:`added` are those acknowledged."""

    def __init__(self, cluster: ExampleCluster) -> None:
        self._cluster = cluster
        self.added: list[str] = []

    def add(self) -> grpc.StatusCode:
        """Adds a word through the leader."""
        word = f"{len(self.added):05}" * 100_000
        try:
            add_word(self._cluster, self._cluster.leader(), word)
        except grpc.RpcError as error:
            code: grpc.StatusCode = error.code()
            return code
        self.added.append(word)
        return grpc.StatusCode.OK


def test_full_disks_lose_no_word(cluster: MixedCluster) -> None:
    """A leader with a full disk hands over to a node with room. If there is none, it refuses words."""
    words = Words(cluster)
    words.add()
    first = cluster.leader()
    ballast = fill(cluster.directory / first)
    cluster.wait_for(lambda: words.add() and cluster.leader() != first, "another node leads")
    cluster.wait_for(lambda: words.add() is grpc.StatusCode.OK, "the new leader accepts words")
    assert f"{first} has a full disk; free space there" in cluster.raftadmin(cluster.target, "status").stdout

    full = [ballast, *(fill(cluster.directory / name) for name in NODES if name != first)]
    cluster.wait_for(lambda: words.add() is grpc.StatusCode.RESOURCE_EXHAUSTED, "the leader refuses words")
    leader = cluster.leader()
    cluster.kill(leader)
    cluster.leader()
    cluster.start(leader)
    cluster.wait_for(lambda: words.add() is grpc.StatusCode.RESOURCE_EXHAUSTED, "the new leader refuses words, too")
    for file in full:  # A fast machine has added so many words that they and their snapshot would fill the disk again.
        subprocess.run(["mount", "-o", "remount,size=512m", file.parent], check=True)
        file.unlink()
    cluster.wait_for(lambda: words.add() is grpc.StatusCode.OK, "words are accepted again")
    assert {show(word.encode()) for word in words.added} <= set(cluster.wait_for_words())
