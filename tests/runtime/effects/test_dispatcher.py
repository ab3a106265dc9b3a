"""The effects of the core reach the public members of a ``Raft``, even those that a program has replaced."""

from collections import deque

from tests.parity.servers import two_nodes


async def test_a_program_may_replace_the_records_of_a_node(tmp_path):
    def replace(node):
        node.raft.milestones = deque(maxlen=500)

    async with two_nodes(tmp_path, replace) as cluster:
        leader = cluster.nodes[0].raft
        assert leader.milestones.maxlen == 500
        assert len(leader.milestones) > 0
