"""The sizes of randomized and exhaustive tests. ``scripts/nightly`` sets ``THOROUGH`` to get the large ones."""

import os
from typing import TypeVar

T = TypeVar("T")


def size(quick: T, thorough: T) -> T:
    """Returns the number of seeds, the duration or the cases for this run."""
    return thorough if os.environ.get("THOROUGH") else quick
