"""The ledger of ``sqlite_ledger.py`` on SQLAlchemy's ORM, whose schema comes from Alembic's revisions."""

import json
import uuid

import click
import grpc
import sqlalchemy as sa
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

from pyraft_lite import Node, Program, node_program, request_id
from pyraft_lite.sqlite.orm import OrmFSM
from tests.e2e.sqlite_ledger import FEE_ACCOUNT, encode, run_statements

FEE = 1


class Base(DeclarativeBase):
    pass


class Account(Base):
    __tablename__ = "accounts"
    id: Mapped[int] = mapped_column(primary_key=True)
    balance: Mapped[int]


class Transfer(Base):
    __tablename__ = "transfers"
    id: Mapped[str] = mapped_column(primary_key=True)


class Posting(Base):
    __tablename__ = "postings"
    transfer: Mapped[str] = mapped_column(primary_key=True)
    account: Mapped[int] = mapped_column(primary_key=True)
    amount: Mapped[int]


def transfer(db, source, target, amount):
    """Computes the balances in Python, so that a stale read loses money. An overdraft fails at the commit."""
    name = uuid.uuid4().hex
    with db.session() as session:
        session.add(Transfer(id=name))
        for account, change in (target, amount), (FEE_ACCOUNT, FEE), (source, -amount - FEE):
            session.get(Account, account).balance += change
            session.add(Posting(transfer=name, account=account, amount=change))
    return {"id": name, "fee": FEE}


def total(db):
    """Selects every column of the model, so it fails on a schema that is too old."""
    with db.session() as session:
        return sum(account.balance for account in session.scalars(sa.select(Account)))


class Ledger(OrmFSM):
    async def transfer(self, request, context):
        return await self.transaction(transfer, *request, request_id=request_id(context))

    async def run(self, request, context):
        return await self.read(lambda db: run_statements(db, request))

    async def local_total(self, request, context):
        return await self.read(total, local=True)

    def register(self, server):
        methods = self.transfer, self.run, self.local_total
        handlers = {each.__name__: grpc.unary_unary_rpc_method_handler(each, json.loads, encode) for each in methods}
        server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("Ledger", handlers)])


@click.command(cls=Program)
@node_program()
@click.option("--revisions", required=True, help="Alembic's directory.")
@click.option("--column", "columns", multiple=True, help="A column that this release adds to the model of accounts.")
async def main(options, revisions, columns):
    for name in columns:
        setattr(Account, name, mapped_column(sa.Text))
    ledger = Ledger()
    ledger.revisions = revisions
    async with Node(options, ledger) as node:
        node.add_service("Ledger", ledger, Ledger.register)
        await node.run()


if __name__ == "__main__":
    main()
