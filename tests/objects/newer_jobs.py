"""The job queue of the examples, with one more command and one more parameter."""

from dataclasses import dataclass

from examples.classes import jobs
from pyraft_lite import command


@dataclass
class JobQueue(jobs.JobQueue):
    paused: bool = False

    @command
    def pause(self) -> None:
        self.paused = True

    @command
    def claim(self, seconds: float = 30, least: int = 0) -> tuple[int, str] | None:
        found = ((key, job.payload) for key, job in self.jobs.items() if key >= least and not self.paused)
        return next(found, None)
