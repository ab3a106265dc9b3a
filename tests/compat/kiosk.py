"""Classes whose methods depend on where they run. Recorded logs name this module and these classes."""

import asyncio
import contextvars
import decimal
import signal
import sqlite3
import threading
from dataclasses import dataclass, field

from pyraft_lite import Replicated, command, query

prices = sqlite3.connect(":memory:")
prices.executescript("CREATE TABLE prices (item, cents); INSERT INTO prices VALUES ('tea', 250), ('cake', 400)")

settings = threading.local()
settings.tax = 7

region = contextvars.ContextVar("region")
region.set("north")

notified, tasks = set(), set()


async def notify(text):
    await asyncio.to_thread(notified.add, text)


@dataclass
class Kiosk(Replicated):
    sales: list[int] = field(default_factory=list)

    @command
    def sell(self, item: str) -> None:
        tasks.add(asyncio.create_task(notify(f"task {item}")))
        asyncio.get_event_loop().call_later(0.01, notified.add, f"timer {item}")
        (cents,) = prices.execute("SELECT cents FROM prices WHERE item = ?", [item]).fetchone()
        self.sales.append(cents + settings.tax)

    @query
    def all(self) -> list[int]:
        return self.sales

    @query
    def notifications(self) -> set[str]:
        return {*notified}

    @command
    def surroundings(self) -> dict[str, str | int]:
        return {
            "thread": threading.current_thread().name,
            "starts daemons": str(threading.Thread().daemon),
            "loop runs": str(asyncio.get_running_loop().is_running()),
            "precision": decimal.getcontext().prec,
            "handler": signal.signal(signal.SIGUSR2, signal.SIG_DFL).name,
            "blocked signals": len(signal.pthread_sigmask(signal.SIG_BLOCK, [])),
        }


async def parse(text):
    return await asyncio.create_task(asyncio.sleep(0, int(text)))


@dataclass
class Importer(Replicated):
    total: int = 0

    def _parse(self, text):
        return asyncio.run(parse(text))

    @command
    def add(self, text: str) -> int:
        self.total += self._parse(text)
        return self.total

    @command
    def announce(self) -> tuple[bool, str]:
        return asyncio.get_running_loop().is_running(), region.get()
