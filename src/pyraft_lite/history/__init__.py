"""The history of a node: the entries that it has applied, with their responses, and a few old snapshots, the *bases*.

A replay loads a base and runs the entries after it, perhaps with corrected code. Raft never reads the history, so the
node can lose any part of it at any time. ``layout`` and ``blocks`` define the files, ``recorder`` and ``store`` write
them, ``retention`` decides what to delete, and ``reader`` opens them offline. ``points`` and ``times`` read the
moments that operators name.

Callers get the leader's responses, which can differ from a follower's during a deploy. So a leader marks its blocks
with its version, an ``export`` collects the marked blocks of all members, and the reader prefers their responses.
"""
