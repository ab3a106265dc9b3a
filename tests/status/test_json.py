import json

from pyraft_lite.pb.private.raft_status_pb2 import ClusterResponse, Member, NodeResponse
from pyraft_lite.status.json import to_json

"""``raftadmin status`` as JSON."""


def test_json_has_integers_as_text_and_as_numbers():
    node = NodeResponse(term=7, last_index=2**53, silences={"term": 0.5})
    answer = json.loads(to_json(ClusterResponse(members=[Member(id="12", lag=20_000, node=node)])))
    [found] = answer["members"]
    assert (found["id"], found["lag"], found["node"]["term"]) == ("12", "20000", "7")
    assert found["numbers"] == {"lag": 20_000, "certificate_expiry": 0, "certificate_start": 0}
    numbers = {"term": 7, "commit_index": 0, "applied_index": 0, "last_index": 2**53, "refused_clients": 0}
    assert found["node"]["numbers"] == numbers
    assert found["node"]["silences"] == {"term": 0.5}
