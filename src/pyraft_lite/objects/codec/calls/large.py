"""Converts large values without garbage collections, which hold the GIL that a node's event loop needs (G20).

The temporary objects of a conversion have no cycles. They would only trigger collections of the whole heap, and make a
decoder's single C call up to six times longer.
"""

import gc
from collections.abc import Callable, Sized
from threading import get_ident
from typing import Any, TypeVar

from grpc_lite.portable import register_at_fork

D = TypeVar("D", bound=Sized)
T = TypeVar("T")

LARGE = 256 * 1024
"""Bytes of an encoded value."""

MANY = 5000
"""Items of a container."""

_pausing: set[int] = set()  # The threads that have paused the collector, which a forked child lacks.


def decode_briefly(decode: Callable[[D], T], data: D) -> T:
    """Calls a decoder, without collections if its data is large."""
    return decode(data) if len(data) < LARGE else without_collections(decode, data)


def without_collections(function: Callable[..., T], *arguments: Any) -> T:
    """Calls a function while the garbage collector is paused. Only the thread that has paused it resumes it."""
    if not gc.isenabled():
        return function(*arguments)
    try:
        _pausing.add(get_ident())
        gc.disable()
        return function(*arguments)
    finally:
        gc.enable()
        _pausing.discard(get_ident())


def _resume_in_child() -> None:
    if _pausing:
        _pausing.clear()
        gc.enable()


register_at_fork(after_in_child=_resume_in_child)
