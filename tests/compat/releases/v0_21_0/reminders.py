"""A class with a timer, and a program that uses it and locks in every documented way. Each release keeps a copy.

``python reminders.py ADDRESS DIRECTORY`` exits with 0 if all results are as documented.
"""

import asyncio
import sys
from dataclasses import dataclass, field
from pathlib import Path

from pyraft_lite import Replicated, call_timeout, command, query
from pyraft_lite.locks import LockLostError, Locks

TIMEOUT = 60
FAST_ELECTION = {"heartbeat_timeout": "100ms", "election_timeout": "100ms", "leader_lease_timeout": "100ms"}


@dataclass
class Reminder:
    text: str
    due: float


@dataclass
class Reminders(Replicated):
    pending: dict[int, Reminder] = field(default_factory=dict)
    sent: list[str] = field(default_factory=list)

    @command
    def add(self, text: str, seconds: float = 0) -> int:
        self.pending[self.log.index] = Reminder(text, self.log.time + seconds)
        return self.log.index

    def _due(self) -> list[int]:
        return [key for key, reminder in self.pending.items() if reminder.due <= self.log.time]

    @command(every=0.1, when=_due)
    def send(self) -> None:
        self.sent += [self.pending.pop(key).text for key in self._due()]

    @query
    def outbox(self) -> list[str]:
        return self.sent

    @query(local=True)
    def waiting(self) -> dict[str, int]:
        return {reminder.text: key for key, reminder in self.pending.items()}


def use_in_memory() -> None:
    now = 1000.0
    with Reminders.in_memory(clock=lambda: now) as reminders:
        reminders.add("tea", seconds=180)
        assert reminders.outbox() == []
        now += 181
        assert reminders.outbox() == ["tea"]
        assert next(reminders.watch(Reminders.outbox)) == ["tea"]


def use_blocking_node(address: str, data: Path) -> None:
    node = Reminders.node(address, data=data, peers=[address], timeout=TIMEOUT, **FAST_ELECTION)
    with node as reminders:
        node.wait_ready(TIMEOUT)
        key = reminders.add("next year", seconds=365 * 86400)
        assert reminders.waiting() == {"next year": key}
        with Reminders.connect([address]) as client, call_timeout(TIMEOUT):
            client.add("blocking")
            assert next(sent for sent in client.watch(Reminders.outbox) if sent) == ["blocking"]
        assert Reminders.connect(address, timeout=TIMEOUT).open().outbox() == ["blocking"]


async def use_async_node(address: str, data: Path) -> None:
    node = Reminders.node(address, data=str(data), peers=address, timeout=TIMEOUT, **FAST_ELECTION)
    async with node as reminders:
        await node.ready(timeout=TIMEOUT)
        await reminders.add("async")
        async for sent in reminders.watch(Reminders.outbox):
            if sent == ["blocking", "async"]:
                break
        assert [*await reminders.waiting()] == ["next year"]


def use_blocking_locks(address: str, data: Path) -> None:
    with Locks.node(address, data=data, bootstrap=True, timeout=TIMEOUT, **FAST_ELECTION) as locks:
        with locks.hold("stock", seconds=TIMEOUT) as first:
            assert locks.holder("stock") == first
            assert locks.acquire("stock") is None
            try:
                with locks.hold("stock", timeout=0.1):
                    raise AssertionError("a lock has two holders")
            except TimeoutError:
                assert locks.holder("stock") == first
        second = locks.acquire("report", seconds=3600)
        assert second > first
        assert locks.renew("report", second, seconds=3600)
        assert locks.release("report", second)
        assert not locks.release("report", second)


async def use_async_locks() -> None:
    async with Locks.in_memory() as locks:
        tokens = []

        async def work() -> None:
            async with locks.hold("stock") as token:
                await asyncio.sleep(0.01)
                assert await locks.holder("stock") == token
                tokens.append(token)

        await asyncio.gather(work(), work(), work())
        assert tokens[0] < tokens[1] < tokens[2]
        try:
            async with locks.hold("stock") as token:
                await locks.release("stock", token)
        except LockLostError:
            return
        raise AssertionError("the loss of a lock was not reported")


def main(address: str, directory: Path) -> None:
    use_in_memory()
    use_blocking_node(address, directory / "reminders")
    asyncio.run(use_async_node(address, directory / "reminders"))
    use_blocking_locks(address, directory / "locks")
    asyncio.run(use_async_locks())


if __name__ == "__main__":
    main(sys.argv[1], Path(sys.argv[2]))
