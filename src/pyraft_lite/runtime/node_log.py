"""The log of a node, which limits how often a line repeats."""

import asyncio
import logging
from collections.abc import Callable
from functools import partial

from pyraft_lite.program.logs import Line

logger = logging.getLogger("raft")

INTERVAL = 1.0
"""Seconds after which the first repetition of a line may follow. Each next one takes twice as long, up to LONGEST."""

LONGEST = 60.0


class NodeLog:
    """Writes lines with fields to the logger ``raft``.

    Of lines that differ only in the field ``error``, the first is written at once. After each interval follows
    the latest, whose field ``repeated`` counts those of the interval. After an interval without any, the next one is
    the first again.
    """

    def __init__(self) -> None:
        self._held: dict[tuple[str, ...], tuple[int, Callable[[], None]]] = {}

    def write(self, level: int, message: str, exc_info: BaseException | None = None, **fields: object) -> None:
        """Writes a line, with the traceback of ``exc_info``."""
        values = [str(value) for name, value in fields.items() if name != "error"]
        kind = (str(level), message, str(type(exc_info)), *values)
        if kind in self._held:
            count = self._held[kind][0] + 1
            line = Line(message, fields | {"repeated": count})
            self._held[kind] = count, partial(logger.log, level, line, exc_info=exc_info)
        else:
            logger.log(level, Line(message, fields), exc_info=exc_info)
            self._hold(kind, INTERVAL)

    def _hold(self, kind: tuple[str, ...], interval: float) -> None:
        self._held[kind] = 0, lambda: None
        asyncio.get_running_loop().call_later(interval, self._release, kind, interval)

    def _release(self, kind: tuple[str, ...], interval: float) -> None:
        count, write_latest = self._held.pop(kind)
        if count:
            write_latest()
            self._hold(kind, min(2 * interval, LONGEST))
