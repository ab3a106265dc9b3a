"""A node of the registry, which replicates the application in devices.py."""

from collections.abc import Callable
from pathlib import Path

import click
from grpc.aio import ServicerContext
from sqlalchemy.orm import Session

import devices
import registry_pb2 as pb
from pyraft_lite import Node, NodeOptions, Program, node_program, request_id
from pyraft_lite.sqlite.orm import OrmConnection, OrmFSM
from registry_pb2_grpc import RegistryServicer, RegistryStub, add_RegistryServicer_to_server


class Store(OrmFSM):
    revisions = Path(__file__).with_name("alembic")


def in_session[T](db: OrmConnection, function: Callable[..., T], *args: object) -> T:
    with db.session() as session:
        return function(session, *args)


def in_plain_session[T](db: OrmConnection, function: Callable[..., T], *args: object) -> T:
    with Session(db.engine) as session:
        return function(session, *args)


class Registry(RegistryServicer):
    def __init__(self, store: Store) -> None:
        self._store = store

    async def Register(self, request: pb.DeviceName, context: ServicerContext) -> pb.DeviceId:
        call_id = request_id(context)
        key = await self._store.transaction(in_plain_session, devices.register, request.name, request_id=call_id)
        return pb.DeviceId(id=key)

    async def Find(self, request: pb.DeviceName, context: ServicerContext) -> pb.DeviceId:
        return pb.DeviceId(id=await self._store.read(lambda db: in_session(db, devices.find, request.name)))


@click.command(cls=Program)
@node_program(version="1.0")
async def main(options: NodeOptions) -> None:
    """Runs one node of the registry."""
    store = Store()
    async with Node(options, store) as node:
        node.add_service("registry.v1.Registry", Registry(store), add_RegistryServicer_to_server, forward=RegistryStub)
        await node.run()


if __name__ == "__main__":
    main()
