"""A class with commands that are not deterministic. Replays import it in new processes, so it imports little."""

import time
from dataclasses import dataclass, field

from pyraft_lite import CallInterrupted, Replicated, command


@dataclass
class Club(Replicated):
    members: set[str] = field(default_factory=set)
    speakers: list[str] = field(default_factory=list)
    times: list[float] = field(default_factory=list)
    fee: float = 0

    @command
    def join(self, name: str) -> set[str]:
        self.members.add(name)
        return self.members

    @command
    def choose_speaker(self) -> None:
        self.speakers.append(next(iter(self.members)))

    @command
    def take_too_long(self) -> None:
        raise CallInterrupted

    @command
    def note_time(self) -> None:
        self.times.append(time.time())
