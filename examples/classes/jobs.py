from dataclasses import dataclass, field

from pyraft_lite import Replicated, command, query, serve


@dataclass
class Job:
    payload: str
    leased_until: float = 0


@dataclass
class JobQueue(Replicated):
    jobs: dict[int, Job] = field(default_factory=dict)

    @command
    def submit(self, payload: str) -> int:
        self.jobs[self.log.index] = Job(payload)
        return self.log.index

    @command
    def claim(self, seconds: float = 30) -> tuple[int, str] | None:
        for job_id, job in self.jobs.items():
            if job.leased_until <= self.log.time:
                job.leased_until = self.log.time + seconds
                return job_id, job.payload
        return None

    @command
    def done(self, job_id: int) -> bool:
        return self.jobs.pop(job_id, None) is not None

    @query
    def waiting(self) -> int:
        return len(self.jobs)

    @query
    def can_claim(self) -> bool:
        return any(not job.leased_until for job in self.jobs.values())

    def _expired(self) -> list[Job]:
        return [job for job in self.jobs.values() if 0 < job.leased_until <= self.log.time]

    @command(every=1, when=_expired)
    def requeue(self) -> None:
        """Wakes the workers for a job whose lease has expired. A query's clock stands still without commands."""
        for job in self._expired():
            job.leased_until = 0


if __name__ == "__main__":
    serve(JobQueue)  # ADDRESS --data DIR --peers HOST:PORT,…
