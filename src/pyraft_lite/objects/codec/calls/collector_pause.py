"""Pauses the garbage collector, for any number of threads at once.

It takes no lock, which a signal handler or a watchdog's interruption could leak. CPython switches threads and raises
such exceptions only at a call or in a loop. So a pause ends atomically, with ``-=`` in place of a call of ``discard``.

A ``gc.disable()`` of the application goes unnoticed during a pause, and is undone at its end.
"""

import gc
from collections.abc import Callable
from typing import Any

from grpc_lite.portable import register_at_fork

_pauses: set[object] = set()
_must_enable = False


def with_collector_paused[T](function: Callable[..., T], *arguments: Any) -> T:
    """Calls a function without automatic collections. The last pause to end restores the application's setting."""
    global _pauses, _must_enable
    own = {object()}
    try:
        _pauses |= own
        if gc.isenabled():
            _must_enable = True
            gc.disable()
        return function(*arguments)
    finally:
        _pauses -= own
        if _must_enable and not _pauses:
            _must_enable = False
            gc.enable()


def _resume_in_child() -> None:
    """A forked child lacks the threads that would end their pauses."""
    global _must_enable
    _pauses.clear()
    if _must_enable:
        _must_enable = False
        gc.enable()


register_at_fork(after_in_child=_resume_in_child)
