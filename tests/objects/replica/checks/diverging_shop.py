"""A replicated class with common mistakes, for real nodes."""

import os
import time
import uuid
from dataclasses import dataclass, field

from pyraft_lite import Replicated, command, query


@dataclass
class Order:
    item: str
    id: str = field(default_factory=lambda: uuid.uuid4().hex)


@dataclass
class Shop(Replicated):
    orders: list[Order] = field(default_factory=list)
    turns: int = 0
    harmless_calls = ("uuid.uuid4 in Order.id",)  # This is false, and stands for a call that the scan misses.

    @command
    def order(self, item: str) -> str:
        self.orders.append(Order(item))
        return self.orders[-1].id

    @command
    def spin(self) -> None:
        if os.environ.get("SPIN_IS_DISABLED"):  # Stands for a corrected release.
            raise ValueError("disabled")
        while True:
            self.turns += 1

    @command
    def migrate(self) -> int:
        for _ in range(60):
            end = time.thread_time() + 0.01
            while time.thread_time() < end:
                pass
            self.turns += 1
        return self.turns

    @query(local=True)
    def read(self) -> tuple[list[str], int]:
        return [each.id for each in self.orders], self.turns
