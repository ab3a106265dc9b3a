"""Chooses the thresholds of the garbage collector, unless the application sets its own.

A full collection stops all threads, for a time that grows with both the live objects and the garbage.
"""

import asyncio
import gc
import sys

FOR_LARGE_HEAP = 50_000, 10, 100
"""Avoids full collections, which would visit a whole state in memory. A node itself creates hardly any reference
cycles, so frequent young collections waste time too: with 10,000, each write needs a fifth more."""

FOR_SMALL_HEAP = 20_000, 1, 1
"""Keeps full collections frequent, and so short. Otherwise an ORM's garbage piles up for a pause of seconds."""

LARGE_HEAP = 2_000_000
"""Memory blocks from which a heap is large: about a million objects, which take a quarter of a second to visit.

Frozen objects count too. A program may replace them at any time, and only a visit to each of them would show that."""

CHECK_INTERVAL = 0.5

_PYTHON_DEFAULTS = [(700, 10, 10)] if sys.version_info < (3, 13) else [(2000, 10, 10), (2000, 10, 0)]

_chosen: tuple[int, ...] = ()


def tune_collector() -> None:
    """Hides all existing objects from the collector, and prepares it for a state in memory."""
    gc.freeze()
    if gc.get_threshold() in (*_PYTHON_DEFAULTS, _chosen):
        _choose(FOR_LARGE_HEAP)


async def follow_heap_size() -> None:
    """Adapts the thresholds of :func:`tune_collector` to a state on disk, whose application may still keep a cache."""
    while gc.get_threshold() == _chosen:
        blocks = sys.getallocatedblocks()
        is_large = blocks > LARGE_HEAP or blocks == 0  # With PYTHONMALLOC=malloc, the size is unknown.
        _choose(FOR_LARGE_HEAP if is_large else FOR_SMALL_HEAP)
        # Counting visits each of the allocator's pools, which takes milliseconds for a gigabyte.
        await asyncio.sleep(20 * CHECK_INTERVAL if is_large else CHECK_INTERVAL)


def _choose(thresholds: tuple[int, int, int]) -> None:
    global _chosen
    gc.set_threshold(*thresholds)
    _chosen = gc.get_threshold()  # An incremental collector ignores the third.
