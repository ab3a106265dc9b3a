"""What the machines run: a replicated class, a service on SQLite, or a log of words beside Go nodes."""

import sys
from abc import ABC, abstractmethod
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


class BankNodes(Software):
    """Nodes of the replicated class ``Bank``."""

    bootstrap_flag = "--bootstrap"

    def command(self, number: int, address: str, data: Path) -> list[str]:
        program = "from pyraft_lite import serve; from scripts.chaos_tests.bank import Bank; serve(Bank)"
        return [sys.executable, "-c", program, address, "--data", str(data)]


class LedgerNodes(Software):
    """Nodes of the service in ``ledger.py``.

    Attributes:
        migrations: The number of migrations in the installed program. Raising it deploys a new version, which each
            node runs from its next start on.
    """

    exits_on_full_disk = True

    def __init__(self) -> None:
        self.migrations = 1

    def command(self, number: int, address: str, data: Path) -> list[str]:
        program = [sys.executable, "-m", "scripts.chaos_tests.ledger", "--migrations", str(self.migrations)]
        return [*program, *_node_flags(address, data)]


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


def _node_flags(address: str, data: Path) -> list[str]:
    return ["--raft_id", address, "--address", address, "--raft_data_dir", str(data)]
