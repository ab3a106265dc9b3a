"""What the machines run: a replicated class, a service on SQLite, or a log of words beside Go nodes."""

import sys
from abc import ABC, abstractmethod
from collections.abc import Iterator
from itertools import count
from pathlib import Path

from pyraft_lite.sim.faults import Kind
from tests.support.peer_programs import GO_PEER, LOG_NODE


class Software(ABC):
    """The program of the nodes, and how an operator has to treat it.

    Attributes:
        is_upgraded: The run begins with a rolling upgrade from the last release of the library.
        joins_by_itself: A node takes ``--join`` and ``--peers``. Otherwise, an operator adds it.
        exits_on_full_disk: A node may exit if its disk is full, and then needs a restart.
        spared: The faults that are not injected.
    """

    is_upgraded = True
    joins_by_itself = True
    exits_on_full_disk = False
    spared: tuple[Kind, ...] = ()
    bootstrap_flag = "--raft_bootstrap"

    @abstractmethod
    def command(self, number: int, address: str, data: Path) -> list[str]:
        """Returns the command for the next start of a node."""

    def continue_deploy(self) -> list[int]:
        """Returns the nodes that a rolling deploy has yet to restart."""
        return []


class BankNodes(Software):
    """Nodes of the replicated class ``Bank``."""

    bootstrap_flag = "--bootstrap"

    def command(self, number: int, address: str, data: Path) -> list[str]:
        program = "from pyraft_lite import serve; from scripts.chaos_tests.bank import Bank; serve(Bank)"
        return [sys.executable, "-c", program, address, "--data", str(data)]


class LedgerNodes(Software):
    """Nodes of the service in ``ledger.py``.

    Attributes:
        version: The number of migrations that clients have seen run. A node starts with a program that has one more.
        stores_rejections: A rejected transfer stays rejected, even if a delayed attempt arrives afterwards.
    """

    exits_on_full_disk = True
    stores_rejections = True

    def __init__(self) -> None:
        self.version = 0

    def counts(self) -> dict[str, int]:
        """Returns the figures for the summary."""
        return {"migrations": self.version - 1}

    def command(self, number: int, address: str, data: Path) -> list[str]:
        program = [sys.executable, "-m", "scripts.chaos_tests.ledger", "--migrations", str(self.version + 1)]
        return [*program, *_node_flags(address, data)]


class TransactionNodes(LedgerNodes):
    """Nodes of the service in ``transaction_ledger.py``. Once all run the same release, the next deploy starts."""

    stores_rejections = False

    def __init__(self) -> None:
        super().__init__()
        self._installed = 1
        self._upcoming = _releases()
        self._running: dict[int, int] = {}
        self._deploys = self._rollbacks = 0

    def counts(self) -> dict[str, int]:
        return {**super().counts(), "deploys": self._deploys, "rollbacks among them": self._rollbacks}

    def command(self, number: int, address: str, data: Path) -> list[str]:
        self._running[number] = self._installed
        program = [sys.executable, "-m", "scripts.chaos_tests.transaction_ledger", "--release", str(self._installed)]
        return [*program, *_node_flags(address, data)]

    def continue_deploy(self) -> list[int]:
        if all(release == self._installed for release in self._running.values()):
            previous, self._installed = self._installed, next(self._upcoming)
            self._deploys += 1
            if self._installed < previous:
                self._rollbacks += 1
        return [number for number, release in self._running.items() if release != self._installed]


class WordNodes(Software):
    """Nodes that keep all words. The first ``go`` of them run hashicorp/raft."""

    is_upgraded = False
    joins_by_itself = False
    # A Go node exits if it cannot save a term, and a lost disk is a matter for operators.
    spared = Kind.FULL_DISK, Kind.STALLED_DISK, Kind.LOST_DISK

    def __init__(self, go: int) -> None:
        self._go = go

    def command(self, number: int, address: str, data: Path) -> list[str]:
        if number < self._go:
            return [str(GO_PEER), "--fsm", "log", *_node_flags(address, data)]
        return [sys.executable, str(LOG_NODE), *_node_flags(address, data)]


def _releases() -> Iterator[int]:
    """Yields 2, 3, 2, 4, 5, 4 and so on: each release without a new migration is rolled back."""
    for even in count(2, 2):
        yield from (even, even + 1, even)


def _node_flags(address: str, data: Path) -> list[str]:
    return ["--raft_id", address, "--address", address, "--raft_data_dir", str(data)]
