"""The verdict on the TLS settings of the members."""

import time

from pyraft_lite.core.advice import CORRECT_NAMES
from pyraft_lite.pb.private.raft_status_pb2 import ClusterResponse, Member, NodeResponse
from pyraft_lite.status.certificates import remark_on_plaintext
from pyraft_lite.status.verdict import judge

DENIED = "the certificate of a is denied by b and c (it has a.example.com, but needs a or b or c)"


def cluster(name_of_a="a", role_of_a="Leader"):
    members = []
    for id, name, role in ("a", name_of_a, role_of_a), ("b", "b", "Follower"), ("c", "c", "Follower"):
        tls = NodeResponse.Tls(fingerprint=id, names=[name], peer_names=[*"abc"])
        members.append(Member(id=id, suffrage="Voter", node=NodeResponse(role=role, tls=tls)))
    return members


def test_a_denied_certificate_is_named_at_each_stage_of_the_outage():
    members = cluster("a.example.com")
    assert judge(members)[1] == f"quorum at risk, tolerates no failures: {DENIED}; {CORRECT_NAMES}"
    members[1].silence = 10
    assert judge(members)[1].endswith(f"b rejects the leader a, {DENIED}; {CORRECT_NAMES}")
    members[0].node.stalls["c"] = "AppendEntriesPipeline to c:1: PERMISSION_DENIED: a.example.com may not call"
    assert judge(members)[1].endswith(f"{DENIED}; {CORRECT_NAMES}")
    assert judge(cluster("a.example.com", "Candidate"))[1] == f"no leader: {DENIED}; {CORRECT_NAMES}"


def test_a_shared_certificate_and_that_of_a_nonvoter_need_no_listed_name():
    shared, with_nonvoter = cluster("a.example.com"), cluster()
    for member in shared:
        member.node.tls.fingerprint = "same"
    with_nonvoter[2].suffrage, with_nonvoter[2].node.tls.names[0] = "Nonvoter", "reader"
    assert judge(shared)[0] == judge(with_nonvoter)[0] == ClusterResponse.HEALTHY


def test_an_expiring_ca_is_named():
    members = cluster()
    tls = members[1].node.tls
    tls.ca_name, tls.ca_expiry = "root", time.time() + 15 * 86_400
    assert judge(members)[0] == ClusterResponse.HEALTHY
    tls.ca_expiry -= 2 * 86_400
    assert judge(members)[1].startswith('degraded, tolerates 1 failure: b depends on the CA "root", which expires on')


def test_plaintext_gets_one_remark_once_any_member_has_tls():
    members = cluster()
    assert remark_on_plaintext(members) == ""
    for member in members[1:]:
        member.node.tls.CopyFrom(NodeResponse.Tls(accepts_plaintext=True))
    assert remark_on_plaintext(members).startswith("plaintext is still accepted by b, c:")
    assert remark_on_plaintext(members[1:]) == ""


def test_a_leaders_certificate_without_its_host_is_not_blamed_on_a_firewall():
    members = cluster()
    members[1].node.leader_error = "TLS failed: Hostname mismatch, certificate is not valid for 'a.example.com'."
    assert judge(members)[1].endswith(CORRECT_NAMES)
