"""The parts of ``Deduplicated``, which applies a command once per request id.

table.py      the ids with their outcomes, and their expiry
header.py     where the ids are in a snapshot
wrapper.py    what wrapping an ``FSM`` and a ``DiskFSM`` have in common
database.py   the wrapper of a ``DiskFSM``, which rebuilds the ids after a restart
"""
