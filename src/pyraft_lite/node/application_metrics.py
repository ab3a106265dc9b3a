"""Renders the metrics that an application has added. Its collectors cannot delay or break the node's own."""

import asyncio
import logging
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from prometheus_client import generate_latest
from prometheus_client.core import Metric
from prometheus_client.registry import Collector

from grpc_lite.logs import LimitedLog
from pyraft_lite.program.daemon_pool import DaemonPool

TIMEOUT = 3.0
"""Seconds for which a scrape waits for the application's collectors. By default, Prometheus waits ten."""

logger = logging.getLogger("node")


class Families(NamedTuple):
    """Metrics that are already collected, in the form that ``generate_latest`` takes."""

    metrics: Sequence[Metric]

    def collect(self) -> Sequence[Metric]:
        return self.metrics


class ApplicationMetrics:
    """Runs the collectors on a thread of their own, since they may query a database, or hang.

    Args:
        collectors: The application may still append to this list.
        own: The node's own metrics, whose names take precedence.
    """

    def __init__(self, collectors: Sequence[Collector], own: Collector) -> None:
        self._collectors = collectors
        self._own = own
        self._served: set[str] = set()  # Never shrinks, so a failed collection changes no name's meaning.
        self._thread = DaemonPool(1, "raft-metrics")
        self._rendering: asyncio.Future[bytes] | None = None
        self._log = LimitedLog(logger)

    async def render(self) -> bytes:
        """Returns the metrics as text. Concurrent scrapes share one collection."""
        if not self._collectors:
            return b""
        if self._rendering is None or self._rendering.done():
            taken = _names(self._own.collect())
            self._rendering = asyncio.get_running_loop().run_in_executor(self._thread, self._render, taken)
        rendering = self._rendering
        await asyncio.wait([rendering], timeout=TIMEOUT)
        if not rendering.done():
            self._log.write(f"omitting the application's metrics: collecting them takes more than {TIMEOUT:g} s")
            return b""
        return rendering.result()

    def render_unless_served(self, families: Iterable[Metric]) -> bytes:
        """Returns those of the node's metrics as text whose names the application does not use."""
        return generate_latest(Families([each for each in families if self._served.isdisjoint(_names([each]))]))

    def close(self) -> None:
        self._thread.shutdown(wait=False)

    def _render(self, taken: set[str]) -> bytes:
        texts = []
        for collector in list(self._collectors):
            try:
                for family in collector.collect():
                    names = _names([family])
                    if taken.isdisjoint(names):  # Prometheus would reject or mix up duplicates.
                        texts.append(generate_latest(Families([family])))
                        taken |= names
                        self._served.update(names)
            except BaseException as error:  # Even SystemExit, which would stop the event loop.
                self._log.write(f"omitting the application's metrics: {type(collector).__name__} raised {error!r:.300}")
        return b"".join(texts)


def _names(families: Iterable[Metric]) -> set[str]:
    """Returns the names under which these families appear in the text format."""
    names = set()
    for family in families:
        names.add(f"{family.name}_total" if family.type == "counter" else family.name)
        names.update(sample.name for sample in family.samples)
    return names
