"""A node that stores addresses. Its clock is a day ahead once the file in the variable NEXT_DAY exists."""

import os
import time
from dataclasses import dataclass, field

from grpc_lite import system
from pyraft_lite import Replicated, command, query, serve


@dataclass
class Customers(Replicated):
    addresses: dict[int, str] = field(default_factory=dict)

    @command
    def register(self, number: int, address: str) -> str:
        self.addresses[number] = address
        return address

    @command
    def erase(self, number: int) -> None:
        self.addresses.pop(number, None)

    @query
    def all(self) -> dict[int, str]:
        return self.addresses


def unix_time() -> float:
    if os.path.exists(os.environ["NEXT_DAY"]):
        return time.time() + 24 * 3600
    return time.time()


if __name__ == "__main__":
    system.unix_time = unix_time
    serve(Customers)
