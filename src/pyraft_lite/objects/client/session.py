"""A client's side of its session, with which the nodes deduplicate commands."""

import asyncio

import msgspec

from grpc_lite import system
from pyraft_lite.objects.client.contexts import Key
from pyraft_lite.objects.messages import MAX_UNCONFIRMED, SESSION_TIMEOUT, Command, KeyedCommand, SessionCommand


class ClientSession:
    """A session of the client; see ``sessions``.

    Attributes:
        abandoned: The highest number of a command that the client has given up on, and that may still run.
        confirmed: The nodes reject the commands below this number from now on (G2).
        fences: An abandoned command of each method. A copy that confirms its own number does not run.
    """

    opened = abandoned = 0
    confirmed = 1

    def __init__(self) -> None:
        self.token = system.randbits(63)  # Others cannot guess it, so they cannot use the session.
        self.used_at = system.monotonic()
        self.last = 0
        self.in_flight: dict[int, asyncio.Event | None] = {}  # By number, in order. An event if a task waits for it.
        self.fences: dict[str, Command] = {}

    @property
    def unconfirmed(self) -> int:
        """The lowest number whose response the client may still need."""
        return next(iter(self.in_flight), self.last + 1)

    async def wait_finished(self, number: int) -> None:
        """Waits until no command up to this number is in flight, so that the next request confirms them."""
        while self.unconfirmed <= number:
            finished = self.in_flight[self.unconfirmed] = self.in_flight[self.unconfirmed] or asyncio.Event()
            await finished.wait()

    @property
    def must_finish(self) -> int:
        """The next command waits for those up to this number, so that the nodes can keep another response."""
        return max(self.last + 1 - MAX_UNCONFIRMED, self.abandoned)

    @property
    def may_have_expired(self) -> bool:
        return not self.in_flight and not self.fences and system.monotonic() - self.used_at > SESSION_TIMEOUT / 2

    def start(self) -> int:
        """Returns the number of the next command."""
        self.used_at = system.monotonic()
        self.last += 1
        self.in_flight[self.last] = None
        return self.last

    def finish(self, number: int) -> None:
        if finished := self.in_flight.pop(number):
            finished.set()

    def command(self, number: int, name: str, arguments: msgspec.Raw, key: Key | None = None) -> Command:
        fields = self.token, number, self.unconfirmed, name, arguments
        if key:
            return KeyedCommand(*fields, self.opened, *key)
        return SessionCommand(*fields, self.opened) if self.opened else Command(*fields)

    def abandon(self, command: Command) -> None:
        self.abandoned = max(self.abandoned, command.number)
        self.fences[command.method] = command

    def confirm(self, number: int) -> None:
        """Notes that the nodes have applied a request which confirms all numbers below this one."""
        self.confirmed = max(self.confirmed, number)
        if self.abandoned < self.confirmed:
            self.fences.clear()
