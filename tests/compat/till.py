"""The replicated class of the upgrade tests. Recorded logs name its module and its definitions."""

from dataclasses import dataclass, field

from pyraft_lite import Replicated, command, query


@dataclass
class Payment:
    cents: int


@dataclass
class Price:
    amount: int

    def __post_init__(self):
        self.amount *= 100


@dataclass
class Till(Replicated):
    payments: list[Payment] = field(default_factory=list)

    @command
    def pay(self, payments: tuple[Payment, ...]) -> tuple[Payment, ...]:
        self.payments += payments
        return payments

    @command
    def charge(self, price: Price) -> int:
        return price.amount

    @query
    def count(self, payment: Payment) -> int:
        return self.payments.count(payment)

    @query
    def cents(self) -> list[int]:
        return [each.cents for each in self.payments]

    @query
    def time(self) -> float:
        return self.log.time
