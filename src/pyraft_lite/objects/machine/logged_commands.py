"""Finds the commands in the log that have run. The log also has retries, fences and entries of the library."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Any

import msgspec

from pyraft_lite.core.entry import NANOSECONDS, Entry, EntryType
from pyraft_lite.objects.base import Base
from pyraft_lite.objects.compat.entries import add_tag
from pyraft_lite.objects.compat.formats import SWITCHES
from pyraft_lite.objects.machine.idempotency import IdempotencyKeys
from pyraft_lite.objects.machine.machine import ObjectMachine
from pyraft_lite.objects.messages import SESSION_TIMEOUT, Command, End, KeyedCommand, Response

_DONE = msgspec.msgpack.encode(Response())


@dataclass
class _Stateless(Base): ...


class History(ObjectMachine):
    """Replays entries by the rules of a node, but collects the commands instead of running them.

    Args:
        start: The time of the first entry.
        keys: Those of the node, which tell whether a key was first used in an entry that is compacted.
    """

    def __init__(self, start: float, keys: IdempotencyKeys) -> None:
        super().__init__(_Stateless)
        self._start = start
        self._first_uses = keys.stored.uses
        self._known_sessions: set[int] = set()
        self._first = 0  # The index of the first command.
        self._ran: Command | None = None

    def replay(self, entries: Iterable[Entry]) -> Iterator[tuple[int, float, Command | None]]:
        """Yields the index and the time of each command that has run, and with None, of each malformed entry."""
        for entry in entries:
            if entry.type is not EntryType.COMMAND:
                continue
            time = entry.appended_at / NANOSECONDS
            self._ran = None
            try:
                found = self.decode_entry(entry.data)
            except msgspec.DecodeError:
                yield entry.index, time, None
                continue
            if not self._first:
                self._first = entry.index
            if isinstance(found, End) or (isinstance(found, Command) and found.number):
                self._adopt(found.session, getattr(found, "opened", 0), time)
            self.apply(entry)
            if self._ran is not None:
                yield entry.index, self._time, self._ran

    def _adopt(self, session: int, opened: int, time: float) -> None:
        """Opens a session at its first use, if a compacted entry has opened it. The log may have a retry of that."""
        if session in self._known_sessions:
            return
        self._known_sessions.add(session)
        if opened < self._first and time <= self._start + SESSION_TIMEOUT:
            self._sessions.open(session, opened, time)
            if opened:
                self._sessions.by_token[session].opened = opened

    def decode_entry(self, data: bytes) -> Any:
        """Accepts the entries of all cluster versions, since the entry that switched them may be compacted."""
        try:
            return super().decode_entry(data)
        except msgspec.DecodeError:
            return super().decode_entry(add_tag(data))

    def run_keyed(self, command: KeyedCommand, index: int, time: float) -> bytes:
        first_use = self._first_uses.get(command.key)
        if first_use is not None and first_use.time < time:
            return _DONE
        return super().run_keyed(command, index, time)

    def run_command(self, command: Command, index: int, time: float) -> bytes:
        if command.method not in SWITCHES:
            self._ran = command
        return _DONE
