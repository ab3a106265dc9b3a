"""Keeps the C calls that decode large values short, since they hold the GIL, which a node's event loop needs (G20)."""

import gc
from collections.abc import Callable, Sized
from typing import TypeVar

D = TypeVar("D", bound=Sized)
T = TypeVar("T")

LARGE = 256 * 1024


def decode_briefly(decode: Callable[[D], T], data: D) -> T:
    """Calls a decoder. Garbage collections inside it would free nothing, and make it up to six times slower."""
    if len(data) < LARGE or not gc.isenabled():
        return decode(data)
    try:
        gc.disable()
        return decode(data)
    finally:
        gc.enable()
