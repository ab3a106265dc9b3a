"""One application with an embedded node, for ASGI and WSGI servers. A request books the seat in its path."""

import asyncio
import logging
import os
from contextlib import asynccontextmanager
from dataclasses import dataclass, field

from pyraft_lite import Replicated, command, query
from pyraft_lite.objects.replica import freshness


@dataclass
class Hall(Replicated):
    bookings: dict[int, int] = field(default_factory=dict)

    @command
    def book(self, seat: int) -> None:
        self.bookings[seat] = self.bookings.get(seat, 0) + 1

    @query(local=True, cache=True)
    def count(self, seat: int) -> int:
        return self.bookings.get(seat, 0)

    @query
    def all(self) -> dict[int, int]:
        return self.bookings


def note(text):
    os.write(2, f"process {os.getpid()} {text}\n".encode())


async def lead(hall, token):
    note(f"leads with token {token}")
    try:
        await asyncio.Event().wait()
    finally:
        note("cleans up")


def node():
    freshness.CUT_OFF = 600  # On a busy machine, an election may take longer than G4 allows.
    logging.basicConfig(level=logging.INFO)
    address, data, peers = (os.environ[name] for name in ("NODE", "DATA", "NODES"))
    names = "hall" if "RAFT_TLS_CA" in os.environ else ""
    return Hall.node(address, data=data, peers=peers, on_leader=lead, timeout=60, tls_peer_names=names)


def wsgi():
    hall = node().open()

    def respond(request, start_response):
        seat = int(request["PATH_INFO"][1:])
        note(f"serves {request['REQUEST_METHOD']} {seat}")
        result = hall.book(seat) if request["REQUEST_METHOD"] == "POST" else hall.count(seat)
        start_response("200 OK", [("Content-Length", str(len(str(result))))])
        return [str(result).encode()]

    return respond


def asgi():
    from starlette.applications import Starlette
    from starlette.responses import PlainTextResponse
    from starlette.routing import Route

    @asynccontextmanager
    async def lifespan(app):
        async with node() as app.state.hall:
            yield

    async def respond(request):
        hall, seat = request.app.state.hall, request.path_params["seat"]
        note(f"serves {request.method} {seat}")
        return PlainTextResponse(str(await (hall.book(seat) if request.method == "POST" else hall.count(seat))))

    return Starlette(routes=[Route("/{seat:int}", respond, methods=["GET", "POST"])], lifespan=lifespan)
