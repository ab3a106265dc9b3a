"""Compares the replicas of a service (G24). Replicated classes have their own checks, which also repair.

A round has four steps:

1. The leader appends a round entry (``schedule.py``).
2. Each node takes a view of its state when it has applied that entry, and digests it (``digest.py``).
3. Each node asks the others for their digests of that entry (``exchange.py``), and judges itself (``tally.py``).
4. A node that differs stores the difference until a round finds it equal (``record.py``).

``guard.py`` ties them together. Nothing here repairs anything: after one nondeterministic command, all nodes differ,
and they must still serve and take snapshots. But a node that is known to be wrong gives way (``handover.py``) to one
that is fit to lead (``fitness.py``).
"""
