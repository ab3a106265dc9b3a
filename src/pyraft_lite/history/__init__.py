"""The history of a node: the entries that it has applied, with their responses, and a few old snapshots, the *bases*.

A replay loads a base and runs the entries after it, perhaps with corrected code. Raft never reads the history, so the
node can lose any part of it at any time. ``layout`` and ``blocks`` define the files, ``recorder`` and ``store`` write
them, ``retention`` decides what to delete, and ``reader`` opens them offline.
"""
