"""The replicated class of ``scripts/chaos``. It must also run on the release from which the nodes are upgraded."""

from dataclasses import dataclass, field

from pyraft_lite import command, query
from pyraft_lite.locks import Locks


@dataclass
class Bank(Locks):
    """Counts payments, and has locks. Its fields have types that a snapshot must preserve."""

    paid: dict[str, int] = field(default_factory=dict)
    shares: dict[tuple[str, int], set[float]] = field(default_factory=dict)

    @command
    def pay(self, name: str) -> int:
        self.paid[name] = total = self.paid.get(name, 0) + 1
        self.shares[name, total % 10] = {total / 3}
        return total

    @query
    def total(self, name: str) -> int:
        return self.paid.get(name, 0)

    @query(local=True)
    def state(self) -> tuple[dict[str, int], str]:
        """Returns the payments, and the text of all other fields."""
        return self.paid, repr((self.shares, self.holders, self.queues, self.released))
