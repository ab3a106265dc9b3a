"""The names that SqliteFSM has gained since 0.16.0 hide no attributes of a program for that release."""

from abc import ABC, abstractmethod
from typing import Protocol
from unittest.mock import Mock, create_autospec

import pytest

from pyraft_lite.sqlite import SqliteFSM
from pyraft_lite.sqlite.orm import OrmFSM
from pyraft_lite.sqlite.testing import LocalDatabase


class Bookkeeping:
    max_transaction_time = 60

    def transaction(self, db, cents):
        db.execute("INSERT INTO payments VALUES (?)", [cents])


class Commands(SqliteFSM):
    migrations = ("CREATE TABLE payments (cents)",)

    def execute(self, db, entry):
        self.transaction(db, int(entry.data))


class Overriding(Commands):
    def transaction(self, db, cents):
        super().transaction(db, cents)


class Abstract(ABC):
    @abstractmethod
    async def transaction(self, function): ...


class Interface(Protocol):
    async def transaction(self, function): ...


@pytest.mark.parametrize("bases", [(Commands,), (Overriding,), (Commands, Abstract)])
def test_a_later_base_of_a_class_with_commands_keeps_its_names(bases):
    class Bank(*bases, Bookkeeping):
        pass

    assert Bank.max_transaction_time == 60
    with LocalDatabase(Bank()) as database:
        database.submit(b"250")
        database.transaction(Bookkeeping().transaction, 7)
        assert database.query("SELECT cents FROM payments") == [(250,), (7,)]


@pytest.mark.parametrize(
    "bases", [(SqliteFSM, Bookkeeping), (Commands, Abstract), (Commands, Interface), (OrmFSM, Commands, Bookkeeping)]
)
async def test_other_classes_keep_the_transaction_of_the_library(bases):
    class Bank(*bases):
        pass

    with LocalDatabase(bank := Bank()):
        assert await bank.transaction(lambda _: 7) == 7


@pytest.mark.parametrize("mock", [Mock, create_autospec])
async def test_transaction_can_be_mocked(mock):
    store = mock(Commands)
    await store.transaction(print)
    store.transaction.assert_awaited_once_with(print)
