"""The real verdict of ``raftadmin status`` on simulated nodes."""

from pyraft_lite.node.services.cluster_status import check_responder
from pyraft_lite.pb.private.raft_status_pb2 import Member, NodeResponse
from pyraft_lite.status.verdict import judge


def verdict_of(history, asker):
    """Returns what a node says after it has asked its members."""
    leader, members = history.leader, []
    peers = leader.core.role.replication.peers if leader else {}
    for server in asker.core.configurations.latest:
        silence = leader.local_time() - peers[server.id].heard if server.id in peers else -1
        member = Member(id=server.id, suffrage=server.suffrage.label, silence=silence)
        node = history.network.nodes.get(asker.core.locator.locate(server).address)
        if node and node.is_running:
            member.node.CopyFrom(_answer_of(node))
            check_responder(member.node, server, asker.core.me)
        else:
            member.error = "unreachable"
        members.append(member)
    return judge(members, asker.name)[1]


def _answer_of(node):
    core = node.core
    answer = NodeResponse(role=core.state.name.capitalize(), term=core.term, last_index=core.log.last_index)
    if not node.is_earlier:
        answer.id, _, answer.cluster_id, answer.disk_id = core.me
        answer.follows = core.leader.id if core.leader else ""
        answer.leader_lacks_entries = core.contradicted_term == core.term
    return answer
