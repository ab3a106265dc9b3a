"""The workers of a node that was removed from its cluster keep serving."""

from pyraft_lite.testing.processes import WAIT_TIMEOUT, free_ports
from tests.objects.hosting.workers.test_client import Tally
from tests.objects.replica.test_busy import wait_for


def test_the_leader_answers_the_local_queries_of_a_removed_node(tmp_path):
    first, second = (f"127.0.0.1:{port}" for port in free_ports(2))
    staying = Tally.node(first, data=tmp_path / "1", bootstrap=True, timeout=WAIT_TIMEOUT)
    workers = [Tally.node(second, data=tmp_path / "2", join=first, timeout=WAIT_TIMEOUT) for _ in range(2)]
    with staying as leader, workers[0] as host, workers[1] as other:
        raft = workers[0]._client.node.hosted.raft
        wait_for(lambda: len(raft.configuration.voters) == 2)
        assert host.add() == host.peek() == 1
        watch = other.watch(other.peek)
        assert next(watch) == 1
        staying._thread.run(staying._client.node.hosted.raft.remove_server(raft.id))
        wait_for(lambda: raft.is_removed)

        assert leader.add() == 2
        assert host.peek() == other.peek() == next(watch) == 2
        assert host.add() == other.peek() == 3
        assert other.add() == host.peek() == 4
