"""The names under which data travels disguised as a command, a member or a timer.

A node passes on the commands, members and timers that it does not know, but drops or rejects any other addition to an
announcement or a snapshot. New data has therefore been added there, under names that no method can have.

The next cluster version should give announcements and snapshots an extension map instead: a dictionary from names to
encoded values, whose unknown items a node stores and passes on.
"""

from typing import Final

RULES: Final = "(rules)"
"""A command in an ``Announcement``. Its number of parameters is the newest cluster version that the member knows."""

SHAPES: Final = "(shapes)"
"""Starts a command in an ``Announcement``. The rest of its name has the shapes of the member's commands."""

PARAMETERS: Final = "(parameters)"
"""A command in ``Member.shapes``. In place of a shape, it has the names of all parameters; see ``parameters.py``."""

TIMERS: Final = "(timers)"
"""A member in the snapshots of cluster versions 1 and 2. Its commands are the timers."""

FILLED: Final = "(filled) "
"""Starts a timer in a snapshot. The rest of its name is a field, and its number is the id of that field's copy."""
