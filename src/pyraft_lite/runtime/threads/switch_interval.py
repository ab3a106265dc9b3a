"""Lets a node's event loop get the GIL soon, while its state thread computes (G20)."""

import sys
import threading

from grpc_lite.portable import register_at_fork

BUSY_INTERVAL = 0.0001
"""The event loop waits so many seconds for the GIL after each system call. With Python's default of 5 ms, the calls of
a hundred clients would delay heartbeats beyond the lease."""

_lock = threading.Lock()
_holders: set[object] = set()
_replaced: list[float] = []


def shorten(holder: object) -> None:
    """Limits the interpreter's switch interval, until all holders have called :func:`restore`."""
    with _lock:
        _holders.add(holder)
        if (interval := sys.getswitchinterval()) > 2 * BUSY_INTERVAL:
            _replaced[:] = [interval]
            sys.setswitchinterval(BUSY_INTERVAL)


def restore(holder: object) -> None:
    """Ends the effect of :func:`shorten`, if there is one."""
    with _lock:
        _holders.discard(holder)
        if not _holders:
            _put_back()


def _put_back() -> None:
    if _replaced:
        interval = _replaced.pop()
        if round(sys.getswitchinterval(), 5) == BUSY_INTERVAL:  # Otherwise the program has set its own meanwhile.
            sys.setswitchinterval(interval + 1e-7)  # Python truncates it to microseconds.


def _forget_holders() -> None:
    global _lock
    _lock = threading.Lock()
    _holders.clear()
    _put_back()


register_at_fork(after_in_child=_forget_holders)
