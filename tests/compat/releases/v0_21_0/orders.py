"""A class whose data needs cluster version 4: two bases, exact values, nested commands and idempotency keys."""

from dataclasses import dataclass, field
from datetime import datetime
from decimal import Decimal
from enum import Enum
from uuid import UUID
from zoneinfo import ZoneInfo

from pydantic import BaseModel

from pyraft_lite import Replicated, command, query
from pyraft_lite.locks import Locks


class Shipping(Enum):
    POST = "post"
    COURIER = "courier"


class Order(BaseModel):
    name: str
    price: Decimal = Decimal("1.50")
    due: datetime = datetime(2030, 10, 27, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Amsterdam"))
    shipping: Shipping = Shipping.COURIER
    tags: frozenset[str] = frozenset({"fragile"})
    serial: int = 2**70


class DuplicateError(Exception):
    def __init__(self, name: str) -> None:
        super().__init__(f"{name} exists")
        self.order = name


@dataclass
class Orders(Replicated):
    by_id: dict[UUID, Order] = field(default_factory=dict)
    accepted: int = 0

    @command
    def count(self) -> None:
        self.accepted += 1

    @command
    def place(self, order: Order) -> UUID:
        if any(each.name == order.name for each in self.by_id.values()):
            raise DuplicateError(order.name)
        self.count()
        self.by_id[order_id := self.log.uuid()] = order
        return order_id

    @query
    def placed(self) -> tuple[dict[UUID, Order], int]:
        return self.by_id, self.accepted


@dataclass
class Shop(Orders, Locks):
    pass
