from dataclasses import dataclass, field

from pyraft_lite import Replicated, command, query


class NotFoundError(Exception):
    pass


@dataclass
class Item:
    name: str


@dataclass
class Flags(Replicated):
    flags: dict[str, Item] = field(default_factory=dict)

    @command
    def enable(self, name: str) -> Item:
        return self.flags.setdefault(name, Item(name))

    @command
    def disable(self, name: str) -> Item:
        if name not in self.flags:
            raise NotFoundError(Item(name))
        return self.flags.pop(name)

    @query
    def enabled(self) -> list[Item]:
        return [*self.flags.values()]


Switches = Flags
