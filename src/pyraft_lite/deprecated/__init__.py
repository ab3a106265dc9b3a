"""What previous releases documented. Programs that use it keep working, and get a DeprecationWarning.

This package imports the library. The library reaches it only through the lazy hooks in ``_compat.py``.

* ``names.py`` lists the modules and names that have moved or were replaced.
* ``signatures.py`` has the previous signatures of functions that still exist.
* The other modules implement what has no direct equivalent today.

Each entry names the release that deprecated it, and its replacement.
"""

import warnings


def warn(subject: str, since: str, replacement: str, *, depth: int) -> None:
    """Warns at the line of the user's program, which is ``depth`` frames above the caller."""
    text = f"{subject} is deprecated since {since}: use {replacement}"
    warnings.warn(text, DeprecationWarning, stacklevel=2 + depth)
