"""The history has exactly the commands that a node has run."""

from dataclasses import dataclass, field
from random import Random

import msgspec
import pytest

from pyraft_lite import Replicated, command
from pyraft_lite.core.entry import NANOSECONDS, Entry, EntryType
from pyraft_lite.objects.codec.calls.arguments import NO_ARGUMENTS
from pyraft_lite.objects.machine.logged_commands import History
from pyraft_lite.objects.machine.machine import ObjectMachine
from pyraft_lite.objects.messages import SESSION_TIMEOUT, Check, Command, End, KeyedCommand, Member, SessionCommand
from tests.support.sizes import size


@dataclass
class Recorder(Replicated):
    runs: list[int] = field(default_factory=list)

    @command
    def run(self) -> None:
        self.runs.append(self.log.index)


def compare(timed_entries, first=1):
    """Returns the indexes of the commands that ran from ``first`` on: in a history that starts there, and on a node."""
    node = ObjectMachine(Recorder)
    entries = [
        Entry(index, 1, EntryType.COMMAND, msgspec.msgpack.encode(each), appended_at=int(time * NANOSECONDS))
        for index, (time, each) in enumerate(timed_entries, 1)
    ]
    for entry in entries:
        node.apply(entry)
    found = History(timed_entries[first - 1][0], node.keys).replay(entries[first - 1 :])
    return [index for index, _, _ in found], [index for index in node.state.runs if index >= first]


@pytest.mark.parametrize("seed", range(size(5, 20)))
def test_retries_fences_and_commands_of_closed_sessions_are_omitted(seed):
    random, entries, opened, time = Random(seed), [], {}, 1000.0
    for index in range(1, 300):
        session, number = random.randint(1, 3), index // 30 + random.randint(1, 3)
        call = number, number + random.choice((-1, 0, 0, 1)), "run", NO_ARGUMENTS
        key = random.choice((b"", bytes([random.randrange(20)])))
        choices = [
            Command(session),
            End(session, opened.get(session, 0)),
            Check(1, None),
            Member("a", 4, {}),
            Command(0, *call),
            KeyedCommand(0, 0, 0, "run", NO_ARGUMENTS, key=key),
            SessionCommand(session, *call, opened.get(session, 0)),
            KeyedCommand(session, *call, opened.get(session, 0), key),
        ]
        each = random.choices(choices, [3, 1, 1, 1, 2, 2, 9, 3])[0]
        each = Command(session) if session not in opened else each
        if each == Command(session):
            opened.setdefault(session, index)
        time += random.choices((1, SESSION_TIMEOUT * 0.6), (50, 1))[0]
        entries.append((time, each))
    found, ran = compare(entries)
    assert found == ran != []


def test_sessions_and_keys_may_be_older_than_the_log():
    keyed = KeyedCommand(0, 0, 0, "run", NO_ARGUMENTS, key=b"key")
    first, second = (SessionCommand(each, 1, 1, "run", NO_ARGUMENTS, each) for each in (1, 2))
    compacted = [(1, Command(1)), (2, Command(2)), (3, keyed)]
    assert compare([*compacted, (4, first), (5, keyed), (6, first), (2 * SESSION_TIMEOUT, second)], 4) == ([4], [4])


def test_a_command_of_the_first_release_is_found():
    assert compare([(1, [77, 0, 0, "", []]), (2, [77, 1, 1, "run", []])])[0] == [2]


def test_a_session_counts_if_only_the_retry_of_its_opening_is_left():
    commands = [SessionCommand(7, number, number, "run", NO_ARGUMENTS, 1) for number in (1, 2)]
    assert compare([(1000.0, each) for each in (Command(7), Command(7), *commands)], first=2) == ([3, 4], [3, 4])
