"""One cluster for a whole application: flags, jobs and locks, a scheduler on the leader, and workers that wait.

Run a node on each of three machines, and any number of workers::

    export RAFT_TLS_SECRET_FILE=raft.secret  # The same on all machines; see docs/operations/security.md.
    export NODES=10.0.0.1:7000,10.0.0.2:7000,10.0.0.3:7000
    python back_office.py 10.0.0.1:7000 --data data --peers $NODES
    python back_office.py worker
"""

import asyncio
import os
import sys
import time
from dataclasses import dataclass, field

from pyraft_lite import Replicated, command, idempotency_key, query, serve
from pyraft_lite.locks import Locks

PERIOD = float(os.environ.get("REPORT_PERIOD", "60"))
"""Seconds between two reports."""


@dataclass
class Flags(Replicated):
    flags: dict[str, bool] = field(default_factory=dict)

    @command
    def set_flag(self, name: str, value: bool) -> None:
        self.flags[name] = value

    @query
    def flag(self, name: str) -> bool:
        return self.flags.get(name, False)


@dataclass
class Jobs(Replicated):
    jobs: dict[int, str] = field(default_factory=dict)
    leases: dict[int, float] = field(default_factory=dict)
    outbox: dict[int, str] = field(default_factory=dict)

    @command
    def submit(self, task: str) -> int:
        self.jobs[self.log.index] = task
        return self.log.index

    @query
    def can_claim(self) -> bool:
        return len(self.jobs) > len(self.leases)

    @command
    def claim(self, seconds: float = 30) -> tuple[int, str] | None:
        for job_id, task in self.jobs.items():
            if job_id not in self.leases:
                self.leases[job_id] = self.log.time + seconds
                return job_id, task
        return None

    @command
    def finish(self, job_id: int, message: str) -> None:
        """A command cannot send the message, so it puts it into the outbox, atomically with the end of the job."""
        self.leases.pop(job_id, None)
        if self.jobs.pop(job_id, None) is not None:
            self.outbox[job_id] = message

    @query
    def unsent(self) -> dict[int, str]:
        return self.outbox

    @command
    def mark_sent(self, job_id: int) -> None:
        self.outbox.pop(job_id, None)

    def _abandoned(self) -> list[int]:
        return [job_id for job_id, until in self.leases.items() if until <= self.log.time]

    @command(every=1, when=_abandoned)
    def requeue(self) -> None:
        """Wakes the other workers for the jobs of one that has crashed."""
        for job_id in self._abandoned():
            del self.leases[job_id]


@dataclass
class App(Flags, Jobs, Locks):
    pass


async def schedule(app: App) -> None:
    """Submits a report in each period. The key deduplicates it if the leader changes within the period."""
    while True:
        report = f"report {int(time.time() // PERIOD)}"
        if not await app.flag("pause reports"):
            with idempotency_key(report):
                await app.submit(report)
        await asyncio.sleep(PERIOD - time.time() % PERIOD)


async def send_outbox(app: App, token: int) -> None:
    """Sends each message at least once. The receiver deduplicates by the id, and can fence by the token."""
    while True:
        for job_id, message in (await app.wait(App.unsent)).items():
            print(f"message {job_id} with token {token}: {message}", flush=True)  # An email, or a webhook.
            await app.mark_sent(job_id)


async def lead(app: App, token: int) -> None:
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(schedule(app))
        tasks.create_task(send_outbox(app, token))


def work(app: type[App]) -> None:
    while True:
        app.wait(App.can_claim)
        if job := app.claim():  # A different worker may have been faster.
            job_id, task = job
            with app.hold("printer"):  # The workers share it.
                print(task, flush=True)  # The work.
            app.finish(job_id, f"{task} is done")


if __name__ == "__main__":
    if sys.argv[1:] == ["worker"]:
        work(App.connect(os.environ["NODES"]).open())
    else:
        serve(App, on_leader=lead, version="1.0")
