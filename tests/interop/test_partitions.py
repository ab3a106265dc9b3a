"""A follower behind a partition starts elections in vain. After the partition, the cluster continues."""

from pathlib import Path

import pytest

from pyraft_lite.testing.processes import LocalNode, free_ports
from tests.interop.mixed_cluster import MixedCluster
from tests.interop.proxy import Proxy
from tests.interop.writer import Writer


@pytest.mark.parametrize(
    ("leader", "other", "deaf"),
    [("go1", "py1", "go2"), ("go1", "go2", "py1"), ("py1", "py2", "go1"), ("py1", "go1", "py2")],
)
def test_a_deaf_follower_costs_no_acknowledged_write(tmp_path: Path, leader: str, other: str, deaf: str) -> None:
    (port,) = free_ports(1)
    listens = f"127.0.0.1:{port}"
    with (
        Proxy(listens) as proxy,
        MixedCluster(tmp_path, (leader, other, deaf), of={deaf: ("--listen", listens)}) as cluster,
    ):
        cluster.nodes[deaf] = LocalNode(deaf, proxy.address, tmp_path / f"{deaf}.log")
        cluster.form()
        with Writer(cluster) as writer:
            writer.wait_for(50)
            proxy.hold()
            log = cluster.nodes[deaf].log
            cluster.wait_for(lambda: "entering candidate state" in log.read_text(), f"{deaf} stands")
            writer.wait_for(50)
            proxy.let_go()
            writer.wait_for(50)
        writer.check(cluster.wait_for_words())


def test_a_cut_off_node_keeps_its_term_while_go_rejects_its_pre_votes(tmp_path: Path) -> None:
    (port,) = free_ports(1)
    listens = f"127.0.0.1:{port}"
    with (
        Proxy(listens) as proxy,
        MixedCluster(tmp_path, ("go1", "go2", "py1"), of={"py1": ("--listen", listens)}) as cluster,
    ):
        cluster.nodes["py1"].address = proxy.address
        cluster.form()
        cluster.wait_until_at("py1", cluster.add_word("go1", "shared"))
        cluster.nodes["py1"].address = listens  # The test bypasses the proxy, and the peers do not.
        term = cluster.stats("py1")["term"]

        def wait_for_rejections(reason: str) -> None:
            log, line = cluster.nodes["go2"].log, f"rejecting pre-vote request since {reason}"
            wanted = log.read_text().count(line) + 3
            cluster.wait_for(lambda: log.read_text().count(line) >= wanted, f"go2 rejects pre-votes since {reason}")

        proxy.hold()
        wait_for_rejections("we have a leader")
        assert cluster.stats("py1")["term"] == term

        # Without a leader, Go compares the logs. Its rejection then names the term of the request, and not its own.
        cluster.add_word("go1", "missed")
        cluster.kill("go1")
        wait_for_rejections("our last")
        assert cluster.stats("py1")["term"] == cluster.stats("go2")["term"] == term

        proxy.let_go()
        assert cluster.wait_for_words() == ["shared", "missed"]
