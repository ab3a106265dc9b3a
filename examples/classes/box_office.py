"""A web application with its data inside: each of its servers runs a node.

Run one on each machine, with the address of its node and the list of all nodes in the environment::

    export RAFT_TLS_SECRET_FILE=raft.secret  # The same on all machines; see docs/operations/security.md.
    NODE=10.0.0.1:7000 NODES=10.0.0.1:7000,10.0.0.2:7000,10.0.0.3:7000 uvicorn box_office:app --host 0.0.0.0
"""

import asyncio
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field

from fastapi import FastAPI, HTTPException, WebSocket, WebSocketDisconnect
from fastapi.responses import HTMLResponse

from pyraft_lite import Replicated, command, query

PAGE = """
<!doctype html>
<title>Box office</title>
<h1>Taken seats</h1>
<pre></pre>
<script>
  const socket = new WebSocket("seats");
  socket.onmessage = (message) => document.querySelector("pre").textContent = message.data;
  socket.onclose = () => setTimeout(() => location.reload(), 500);
</script>
"""


@dataclass
class Theatre(Replicated):
    seats: dict[int, str] = field(default_factory=dict)

    @command
    def book(self, seat: int, name: str) -> None:
        if self.seats.setdefault(seat, name) != name:
            raise ValueError(f"{self.seats[seat]} has booked seat {seat}")

    @query
    def guests(self) -> dict[int, str]:
        return self.seats


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    node = Theatre.node(os.environ["NODE"], data=os.environ.get("DATA", "data"), peers=os.environ["NODES"])
    async with node as app.state.theatre:
        yield


app = FastAPI(lifespan=lifespan)


@app.put("/seats/{seat}")
async def book(seat: int, name: str) -> None:
    try:
        await app.state.theatre.book(seat, name)
    except ValueError as error:
        raise HTTPException(409, str(error)) from None


@app.get("/seats")
async def guests() -> dict[int, str]:
    found: dict[int, str] = await app.state.theatre.guests()
    return found


@app.websocket("/seats")
async def watch(socket: WebSocket) -> None:
    async def send_changes() -> None:
        async for guests in app.state.theatre.watch(Theatre.guests):
            await socket.send_json(guests)

    await socket.accept()
    sending = asyncio.create_task(send_changes())
    with suppress(WebSocketDisconnect):
        await socket.receive_text()  # Ends when the page or the server does.
    sending.cancel()


@app.get("/", response_class=HTMLResponse)
async def page() -> str:
    return PAGE
