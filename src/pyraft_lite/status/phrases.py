"""Parts of verdicts that nodes and ``raftadmin`` share."""

NO_CLUSTER = "no cluster: "
CANNOT_JOIN = "cannot join the cluster"

IDLE_STEPS = ADD_IT, REMOVED = "add it to its cluster", "removed from the cluster"
"""The steps of nodes that are no members, and do not try to join."""

GO_VERSION = "hashicorp/raft"
"""The version of a Go node in the status."""

ASK_ANOTHER = "ask another member"
CHECK_FIREWALL = "check the leader's address, and the firewall in front of its port"

IF_BLOCKED = 'if its process is busy but does not answer, a restart may not help: see the runbook "Poison command"'
