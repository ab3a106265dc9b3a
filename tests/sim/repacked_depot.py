"""A release of the depot that changes a command, and adds a field to the record that it writes."""

from dataclasses import dataclass, field

from pyraft_lite import command
from tests.sim import depot


@dataclass
class Parcel:
    price: int
    note: str = ""


@dataclass
class Depot(depot.Depot):
    parcels: list[Parcel] = field(default_factory=list)

    @command
    def pack(self) -> int:
        self.parcels.append(Parcel(1))
        return 1
