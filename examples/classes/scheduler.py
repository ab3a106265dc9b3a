"""APScheduler 3 in a web application: a job runs once per period, however many machines and workers there are.

Install ``fastapi``, ``uvicorn`` and ``apscheduler<4``, and run this on each machine::

    export RAFT_TLS_SECRET_FILE=raft.secret  # The same on all machines; see docs/operations/security.md.
    NODE=10.0.0.1:7000 NODES=10.0.0.1:7000,10.0.0.2:7000,10.0.0.3:7000 uvicorn scheduler:app --workers 3

Across a failover, "once" means that the job starts at most once for each period. A run is lost if its leader crashes
or steps down between the claim and the end of the job. Periods that pass entirely without a leader are skipped.
For jobs that must finish, and may therefore run twice, see the queue in back_office.py.
"""

import asyncio
import os
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from datetime import UTC, datetime

from apscheduler.schedulers.asyncio import AsyncIOScheduler  # type: ignore[import-untyped]
from fastapi import FastAPI

from pyraft_lite import Replicated, command, query

PERIOD = int(os.environ.get("REPORT_PERIOD", "60"))


@dataclass
class Runs(Replicated):
    claimed: dict[str, datetime] = field(default_factory=dict)

    @command
    def claim(self, job: str, due: datetime) -> bool:
        if job in self.claimed and due <= self.claimed[job]:
            return False
        self.claimed[job] = due
        return True

    @query
    def latest(self) -> dict[str, datetime]:
        return self.claimed


async def report(due: datetime) -> None:
    print(f"report for {due.isoformat()} by process {os.getpid()}", flush=True)


def start_of_period(seconds: int) -> datetime:
    return datetime.fromtimestamp(time.time() // seconds * seconds, UTC)


async def run_once(runs: Runs, job: Callable[[datetime], Awaitable[None]], seconds: int) -> None:
    # The previous leader may have run this period's job, or may not know yet that it was replaced.
    due = start_of_period(seconds)
    if await runs.claim(job.__name__, due):
        await job(due)


async def schedule(runs: Runs, token: int) -> None:
    scheduler = AsyncIOScheduler(timezone=UTC, job_defaults={"coalesce": True, "misfire_grace_time": None})
    # The first run is in the past, so a new leader catches up on a job that became due during the failover.
    first = start_of_period(PERIOD)
    scheduler.add_job(run_once, "interval", [runs, report, PERIOD], seconds=PERIOD, next_run_time=first)
    scheduler.start()
    try:
        await asyncio.Event().wait()  # Cancelled when the node loses leadership.
    finally:
        scheduler.shutdown()


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    address, data = os.environ["NODE"], os.environ.get("DATA", "data")
    async with Runs.node(address, data=data, peers=os.environ["NODES"], on_leader=schedule) as app.state.runs:
        yield


app = FastAPI(lifespan=lifespan)


@app.get("/runs")
async def latest() -> dict[str, datetime]:
    found: dict[str, datetime] = await app.state.runs.latest()
    return found
