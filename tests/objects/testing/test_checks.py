"""The checks describe states whose objects refer to each other."""

from dataclasses import dataclass, field

import msgspec

from pyraft_lite import Replicated, command
from pyraft_lite.core.entry import Entry, EntryType
from pyraft_lite.objects.messages import Command
from pyraft_lite.objects.testing.checks import replay


@dataclass(eq=False)
class Guest:
    name: str
    party: Party
    friends: list[Guest] = field(default_factory=list)


@dataclass
class Party(Replicated):
    guests: dict[str, Guest] = field(default_factory=dict)

    @command
    def join(self, name: str) -> int:
        """Makes the guest a friend of all others."""
        guest = Guest(name, self, [*self.guests.values()])
        for friend in guest.friends:
            friend.friends.append(guest)
        self.guests[name] = guest
        return len(self.guests)


def test_a_state_is_described_with_each_object_once() -> None:
    names = [msgspec.Raw(msgspec.msgpack.encode([str(number)])) for number in range(1, 8)]
    commands = [Command(1), *(Command(1, number, 0, "join", name) for number, name in enumerate(names, 1))]
    log = [Entry(n, 1, EntryType.COMMAND, msgspec.msgpack.encode(each)) for n, each in enumerate(commands, 1)]
    _, second, *_, last = replay(Party, log)
    assert second.describe(Party).startswith(
        """join(name='2'): 2; state: {"guests": {"1": {"$class": "Guest", "name": "1", """
    )
    assert last.describe(Party).count('"$class": "Guest"') == 7
