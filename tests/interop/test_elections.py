"""Elections that one kind can win only with the other's vote."""

from pathlib import Path

import pytest

from pyraft_lite.core import State
from tests.interop.mixed_cluster import MixedCluster
from tests.interop.writer import Writer


@pytest.mark.parametrize(
    ("leader", "winner", "behind"),
    [
        ("go1", "py1", "go2"),
        ("py1", "py2", "go1"),
        ("go1", "go2", "py1"),
        ("py1", "go1", "py2"),
    ],
)
def test_the_node_with_the_longer_log_wins_with_the_others_vote(
    tmp_path: Path, leader: str, winner: str, behind: str
) -> None:
    with MixedCluster(tmp_path, (leader, winner, behind)) as cluster:
        cluster.form()
        with Writer(cluster) as writer:
            writer.wait_for(50)
            cluster.kill(behind)
            writer.wait_for(50)
            cluster.kill(leader)
            cluster.start(behind)
            assert cluster.leader() == winner
            writer.wait_for(50)
            cluster.start(leader)
        writer.check(cluster.wait_for_words())


@pytest.mark.parametrize("names", [("go1", "py1", "py2"), ("py1", "go1", "go2")], ids="-".join)
def test_a_paused_leader_is_replaced_and_follows_when_it_resumes(tmp_path: Path, names: tuple[str, ...]) -> None:
    frozen, *others = names
    with MixedCluster(tmp_path, names) as cluster:
        cluster.form()
        with Writer(cluster) as writer:
            writer.wait_for(50)
            cluster.pause(frozen)
            cluster.wait_for(lambda: cluster.leader_among(others), "another leads")
            with Writer(cluster) as second:  # The first may still wait for an answer of the frozen node.
                second.wait_for(50)
            cluster.resume(frozen)
            cluster.wait_for(lambda: cluster.state(frozen) is State.FOLLOWER, f"{frozen} follows")
            writer.wait_for(50)
        words = cluster.wait_for_words()
        writer.check(words)
        second.check(words)


def test_a_nonvoter_at_the_address_of_a_go_voter_gives_no_vote(tmp_path):
    with MixedCluster(tmp_path, ("py1", "go1", "go2", "py2")) as cluster:
        cluster.form()
        cluster.operate("py1", "DemoteVoter", id="py2")
        cluster.wait_until_at("py2", cluster.add_word("py1", "before"))
        term = cluster.stats("py1")["term"]
        for name in cluster.nodes:
            cluster.kill(name)
        cluster.nodes["py2"].address = cluster.nodes["go1"].address
        cluster.start("py2")
        cluster.wait_until_up("py2")
        cluster.start("py1")
        cluster.wait_for(lambda: "start go1, go2," in cluster.nodes["py1"].log.read_text(), "py1 names the voters")
        assert cluster.stats("py1")["term"] == term
