"""Compares the states of the nodes, and repairs a node that differs (G12 to G15, G19).

The problem
-----------
Raft keeps the logs equal, but not the states. A command that calls ``uuid4()``, a query that changes a field, or an
interrupted command makes the replicas diverge, and Raft never notices.

How a difference is found
-------------------------
Two states are comparable only at the same log index, so the comparison goes through the log:

1. The leader appends a ``Check``. Each node that applies it computes the digests of one *slice* of its state.
2. The leader appends its own ``Digests``. Each other node that applies them compares them with those of step 1.

A *round* of such pairs covers the entire state. A *spot check* is a single pair that covers only the first slice.

Whose state wins
----------------
Clients have seen the leader's results, so a follower that differs fetches the leader's state. But Raft elects a leader
by its log, and may elect the node that differs. A new leader therefore holds commands until it has compared a spot
check with the other voters, and a leader that steps down chooses a successor that matches.

An example
----------
Node a leads b and c. A thread on c has changed the field ``stock`` without a command.

1. Node a appends a check at entry 40, and its digests at entry 41.
2. Node b finds its digests equal. Node c finds that ``stock`` differs, and adds it to its *wrong* fields.
3. Node c saves its state for the operator, fetches a fresh snapshot from a, and continues with that state.

Suppose that a crashes after step 2, and c is elected. Node c asks b for a report, which lists no wrong field. So c
transfers leadership to b before it accepts a command, and is then repaired as a follower.

The modules
-----------
=============== ========================================================================================================
``rounds``      appends the checks and digests of a leader
``comparison``  applies these entries on each node, and records which fields differ
``arbitration`` decides whose state wins, without I/O
``leadership``  holds calls while the leader changes, asks the other voters, and carries out that decision
``succession``  chooses the successor of a leader that steps down
``repair``      fetches the leader's state, unless that would erase data
``rewrites``    asks the operator to accept a winning state that may lack acknowledged results
``code_record`` remembers across a crash which code has run the commands
``imports``     digests the files that the application imports, for that record
``peers``       the requests between the nodes
``release``     identifies the application's source code, to tell a rollout from a bug
``guard``       assembles these parts, and answers the node and its peers
=============== ========================================================================================================
"""
