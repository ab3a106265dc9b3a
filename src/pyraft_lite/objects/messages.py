"""What clients and nodes send each other, and what stands in the log."""

from typing import TypeAlias

import msgspec

SESSION_TIMEOUT = 3600.0
"""Seconds without a command, by the clock of the log, after which a session ends."""

MAX_UNCONFIRMED = 1000
"""Responses that a session keeps."""

SESSION_ENDED = "session expired"
"""The ``error`` of a command whose session has ended. By the rules 1, it may have run before."""

RESPONSE_DROPPED = "response dropped"
"""The ``error`` of a command that has run before, and whose response was dropped."""

RULES = "(rules)"
"""In an announcement, a command with this name tells the newest rules that the node knows. No method can have it."""

NEW_RULES = "(rules 2)"
"""The method of the command from which on all nodes follow the rules 2. Nodes that do not know them stop there.

By the rules 1, a snapshot has the fields of the object as their annotations say, by the rules 2 as they are. By the
rules 2, clients can end their sessions, whose names differ for ever.
"""


TIMERS = "(timers)"
"""In place of a node, an announcement with this name holds the number of each timed command that ran last."""


class Command(msgspec.Struct, array_like=True, frozen=True, forbid_unknown_fields=True, tag=0):
    """A command in the log.

    Attributes:
        session: A random number that the client chose.
        number: The number of the command in its session, from 1; 0 opens the session.
        confirmed: The client has the responses to all commands below this number.
    """

    session: int
    number: int = 0
    confirmed: int = 0
    method: str = ""
    arguments: msgspec.Raw = msgspec.Raw(b"\x90")


class Announcement(msgspec.Struct, array_like=True, frozen=True, forbid_unknown_fields=True, tag=1):
    """Each node announces its version in the log when it starts.

    Attributes:
        commands: How many parameters each command has.
    """

    node: str
    commands: dict[str, int]


class SessionCommand(Command, tag=2, frozen=True):
    """A command, by the rules 2. It also has the index of the entry that opened the session."""

    opened: int = 0


class End(msgspec.Struct, array_like=True, frozen=True, forbid_unknown_fields=True, tag=3):
    """Ends a session, by the rules 2."""

    session: int
    opened: int


def add_tag(command: bytes) -> bytes:
    """Returns an encoded command with a tag. The first replicated objects wrote five elements, without one."""
    return b"\x96\x00" + command[1:] if command[:1] == b"\x95" else command


decode_entry = msgspec.msgpack.Decoder(Command | Announcement | SessionCommand | End).decode
decode_older_entry = msgspec.msgpack.Decoder(Command | Announcement).decode


class Watch(msgspec.Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """A request for the results of a query, now and after each change.

    Attributes:
        after: The client has seen the state after the entry with this index, so it wants no older one.
    """

    after: int
    method: str
    arguments: msgspec.Raw


REPORT_EFFECTS = "raft-report-effects"
"""Metadata of a client that understands :attr:`Failure.had_no_effect`. Clients up to 0.11 reject a third element."""


class Failure(msgspec.Struct, array_like=True, frozen=True):
    """The gRPC status of a command that has no response.

    Attributes:
        had_no_effect: The command did not reach the log. None from nodes up to 0.11, which do not say.
    """

    code: int
    details: str
    had_no_effect: bool | None = None


Outcome: TypeAlias = bytes | Failure
"""The response to a command, or the reason why there is none."""


class Response(msgspec.Struct, array_like=True, frozen=True):
    """The outcome of a command or query: a result, or the name and the arguments of an exception."""

    result: msgspec.Raw = msgspec.Raw(b"\xc0")
    error: str = ""
    details: tuple[str | int | float | bool | None, ...] = ()
