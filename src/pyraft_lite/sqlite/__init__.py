"""A state machine on SQLite, for a service with its own ``.proto`` file. ``docs/services/sqlite.md`` is the guide.

``fsm.py`` has the class that applications extend. The node runs the ``DiskFSM`` in ``machine.py`` on its behalf.
"""

from pyraft_lite.core.errors import CommandFailedError
from pyraft_lite.sqlite.fsm import SqliteFSM

__all__ = ["CommandFailedError", "SqliteFSM"]
