"""A class for JSON calls."""

import os
import sys
import threading
from dataclasses import dataclass, field
from typing import Annotated, Any
from uuid import UUID, uuid4

import pydantic

from pyraft_lite import Replicated, command, query


class Offer(pydantic.BaseModel):
    """Is valid while a file exists, as others are until a date."""

    file: str
    id: UUID = pydantic.Field(default_factory=uuid4)

    @pydantic.field_validator("file")
    @classmethod
    def exists(cls, file: str) -> str:
        assert threading.current_thread() is not threading.main_thread(), "it could delay heartbeats"
        if file == "exit":
            sys.exit("giving up")
        if not os.path.exists(file):
            raise ValueError("the offer has expired")
        with open(file, "a") as validations:
            print(os.getpid(), file=validations)
        return file


class SoldOut(Exception):
    pass


@dataclass
class Theatre(Replicated):
    seats: dict[int, str] = field(default_factory=dict)
    count: int = 0

    @command
    def book(self, seat: Annotated[int, pydantic.Field(gt=0)], name: str = "nobody") -> str:
        """Books a seat.

        Returns the name.
        """
        if seat in self.seats:
            raise SoldOut(f"{self.seats[seat]} has booked seat {seat}")
        self.seats[seat] = name
        return name

    @command
    def add(self, note: Any = None) -> int:
        self.count += 1
        return self.count

    @command
    def accept(self, offer: Offer) -> UUID:
        return offer.id

    @command
    def plan(self) -> dict[tuple[int, int], str]:
        self.count += 1
        return {}

    @query
    def total(self) -> int:
        return self.count

    @query(local=True)
    def guest(self, seat: int) -> str | None:
        return self.seats.get(seat)
