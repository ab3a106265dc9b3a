"""Compares the states of the nodes, and repairs a node that differs (G12 to G15, G19).

The leader logs a check, at which each node computes the digests of a slice of its state. Then the leader logs its own
digests, and the other nodes compare. ``comparison`` is what one node makes of these entries, ``rounds`` writes them,
``leadership`` decides whose state wins, and ``repair`` fetches that state. ``rewrites`` reports a winning state that
contradicts the log.
"""
