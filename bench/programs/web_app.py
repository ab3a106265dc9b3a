"""One worker of the FastAPI application that :mod:`bench.workloads.web` measures.

    python -m bench.programs.web_app HTTP_ADDRESS none
    python -m bench.programs.web_app HTTP_ADDRESS Store PEERS ADDRESS DIRECTORY
    python -m bench.programs.web_app HTTP_ADDRESS RedisClient|PostgresClient TARGET

Every request reads the flag with the method that its path names. A POST also writes a key.
"""

import socket
import sys
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any

import uvicorn
from fastapi import FastAPI

from bench.programs.counter import START_TIMEOUT, answer
from bench.programs.http_load import CONNECTIONS
from bench.programs.table_clients import CLIENTS
from pyraft_lite.store import Store

FLAG, VALUE = "flags/theme", "v" * 16

stores: list[Any] = []
"""A store for each HTTP connection, so that no request waits for a connection to PostgreSQL."""


class NoStore:
    async def get(self, key: str) -> str:
        return VALUE

    async def set(self, key: str, value: str) -> None:
        pass


async def open_stores(stack: AsyncExitStack, kind: str, *arguments: str) -> list[Any]:
    """Returns a store for each HTTP connection."""
    if kind == "none":
        return [NoStore()] * CONNECTIONS
    if kind == "Store":
        peers, address, data = arguments
        node = Store.node(address, data=data, peers=peers, timeout=START_TIMEOUT)
        return [await stack.enter_async_context(node)] * CONNECTIONS
    return [await stack.enter_async_context(CLIENTS[kind](*arguments).asynchronous()) for _ in range(CONNECTIONS)]


@asynccontextmanager
async def lifespan(_: FastAPI) -> AsyncIterator[None]:
    """Opens the stores, and sets the flag."""
    async with AsyncExitStack() as stack:
        stores.extend(await open_stores(stack, *sys.argv[2:]))
        await stores[0].set(FLAG, VALUE)
        answer("ready")
        yield


app = FastAPI(lifespan=lifespan)


@app.get("/{method}/{user}")
async def read(method: str, user: int) -> str:
    """Reads the flag."""
    if not await getattr(stores[user % CONNECTIONS], method)(FLAG):
        raise LookupError("the flag is missing")
    return "ok"


@app.post("/{method}/{user}")
async def write(method: str, user: int) -> str:
    """Reads the flag, and writes the user's key."""
    response = await read(method, user)
    await stores[user % CONNECTIONS].set(f"users/{user}", VALUE)
    return response


if __name__ == "__main__":
    host, port = sys.argv[1].split(":")
    listener = socket.create_server((host, int(port)))  # uvicorn would listen only after "ready".
    listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    uvicorn.Server(uvicorn.Config(app, log_level="warning", access_log=False)).run([listener])
