"""Reads the history of a ``SqliteFSM`` offline, for ``raftadmin FILE log`` and ``replay``.

``writes.py`` lists the statements, ``positions.py`` finds the moment that an operator names, and ``replayer.py``
rebuilds the database as of that moment. Nothing here runs on a node.
"""
