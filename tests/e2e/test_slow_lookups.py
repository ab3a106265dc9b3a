"""A cluster works although each name lookup takes longer than the deadline of a request."""

from tests.e2e.harness import FLAGS, Cluster, after

SLOW = """
import socket, time
really = socket.getaddrinfo
def getaddrinfo(host, *others, **more):
    if host == "slow.test":
        time.sleep(1.3)
        host = "127.0.0.1"
    return really(host, *others, **more)
socket.getaddrinfo = getaddrinfo
"""


class SlowCluster(Cluster):
    """Members know each other by a name that is slow to look up."""

    def named(self, name):
        return self.nodes[name].address.replace("127.0.0.1", "slow.test")

    def command(self, node):
        return after(SLOW, [*super().command(node), "--address", self.named(node.name), "--listen", node.address])


def test_members_join_replicate_and_elect(tmp_path):
    with SlowCluster(tmp_path, flags=FLAGS) as cluster:
        cluster.launch("nodeB")
        cluster.launch("nodeC", "--join", cluster.named("nodeA"))
        cluster.launch("nodeA", "--raft_bootstrap")
        cluster.operate(cluster.leader(), "AddVoter", id="nodeB", address=cluster.named("nodeB"))
        cluster.wait_for(lambda: cluster.applied_index("nodeC"), "nodeC has joined")
        cluster.operate(cluster.leader(), "AddVoter", id="nodeC", address=cluster.named("nodeC"))
        cluster.kill(cluster.leader())
        assert cluster.operate(cluster.leader(), "Barrier")
