"""Exit handlers that a forked child does not inherit."""

import atexit
import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager


@contextmanager
def calling_at_exit(function: Callable[[], None]) -> Iterator[None]:
    """Calls a function if this process exits within the context, once its non-daemon threads have finished."""
    process = os.getpid()

    def handler() -> None:
        if os.getpid() == process:  # A fork inherits the exit handlers.
            function()

    atexit.register(handler)
    try:
        yield
    finally:
        atexit.unregister(handler)
