from dataclasses import dataclass, field

from pydantic import BaseModel

from pyraft_lite import Replicated, command


class NotFoundError(Exception):
    pass


class Item(BaseModel):
    payload: str


@dataclass
class Jobs(Replicated):
    jobs: list[Item] = field(default_factory=list)

    @command
    def submit(self, job: Item) -> None:
        self.jobs.append(job)

    @command
    def take(self) -> Item:
        if not self.jobs:
            raise NotFoundError
        return self.jobs.pop(0)
