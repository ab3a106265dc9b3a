"""The replicated class of the golden bytes. Its names and definitions are in the bytes."""

from dataclasses import dataclass, field
from typing import Any

from pyraft_lite import Replicated, command, query


@dataclass
class Payment:
    account: str
    amount: int = 1


class OverdrawnError(Exception):
    def __init__(self, account, lack):
        super().__init__(account, lack)
        self.lack = lack


@dataclass
class Ledger(Replicated):
    balances: dict[str, int] = field(default_factory=dict)
    payments: list[Payment] = field(default_factory=list)
    runs: list[tuple[int, float]] = field(default_factory=list)

    @command
    def add(self, account: str, amount: int = 1) -> int:
        if (balance := self.balances.get(account, 0) + amount) < 0:
            raise OverdrawnError(account, -balance)
        self.balances[account] = balance
        return balance

    @command
    def book(self, payment: Payment) -> Payment:
        self.payments += [payment, payment]  # Snapshots keep the shared reference from cluster version 2.
        return payment

    @command
    def add_twice(self, account: str) -> int:
        self.add(account)
        return self.add(account)

    @command
    def tick(self) -> None:
        """Entries without a session run it as a timed command."""
        self.runs.append((self.log.index, self.log.time))

    @command
    def dump(self, size: int) -> bytes:
        return bytes(size)

    @command
    def misbehave(self, how: str) -> int:
        if how == "huge detail":
            raise ValueError(2**70)
        if how == "no details":
            raise LookupError
        return {"wrong result": "text", "unencodable result": object()}[how]

    @query
    def balance(self, account: str) -> int:
        return self.balances[account]

    @query
    def first(self, count: int) -> list[Payment]:
        return self.payments[:count]

    @query
    def echo(self, value: Any) -> Any:
        return value

    @query
    def position(self) -> tuple[int, float]:
        return self.log.index, self.log.time
