"""The log entries of previous releases, which nodes still read, and write while a member needs them.

Nodes up to 0.11 store only the announcements that they know, and pass them on in snapshots. So until the cluster has
version 4, all other facts about members travel inside those announcements, under names that no method can have.
"""

import base64
import zlib
from contextlib import suppress
from typing import Any

import msgspec

from pyraft_lite.objects.messages import ClusterVersion, Command, End, LogEntry, Member, SessionCommand

_VERSION, _SHAPES = "(rules)", "(shapes)"

_encode = msgspec.msgpack.encode
_decode = msgspec.msgpack.decode


class Announcement(msgspec.Struct, array_like=True, frozen=True, forbid_unknown_fields=True, tag=1):
    """A :class:`Member`, as every release accepts it."""

    node: str
    commands: dict[str, int]


_DECODERS = {
    ClusterVersion.FIRST: msgspec.msgpack.Decoder(Command | Announcement),
    ClusterVersion.EXACT_STATE: msgspec.msgpack.Decoder(Command | Announcement | SessionCommand | End),
    ClusterVersion.EXACT_CALLS: msgspec.msgpack.Decoder(LogEntry | Announcement),
}


def to_announcement(member: Member) -> Announcement:
    """Wraps a member."""
    shapes = {_SHAPES + base64.b64encode(zlib.compress(_encode(member.shapes))).decode(): 0} if member.shapes else {}
    return Announcement(member.node, member.commands | {_VERSION: member.version} | shapes)


def to_member(announcement: Announcement) -> Member:
    """Unwraps a member."""
    commands, shapes = {**announcement.commands}, {}
    for name in [each for each in commands if each.startswith(_SHAPES)]:
        del commands[name]
        with suppress(ValueError, zlib.error, msgspec.DecodeError):  # Then its parameters are counted.
            shapes = _decode(zlib.decompress(base64.b64decode(name.removeprefix(_SHAPES))), type=dict[str, bytes])
    return Member(announcement.node, commands.pop(_VERSION, ClusterVersion.FIRST), commands, shapes)


def member_entry(version: ClusterVersion, announcement: Announcement) -> bytes:
    """Returns the entry for an announcement, in the format of a cluster version."""
    return _encode(announcement if version < ClusterVersion.EXACT_CALLS else to_member(announcement))


def decode_entry(version: ClusterVersion, data: bytes) -> Any:
    """Returns an entry of any release as a ``LogEntry``.

    Raises:
        msgspec.DecodeError: It is malformed, or the cluster version lacks its kind.
    """
    entry = _DECODERS[version].decode(add_tag(data) if version < ClusterVersion.EXACT_CALLS else data)
    return to_member(entry) if type(entry) is Announcement else entry


def add_tag(command: bytes) -> bytes:
    """Returns an encoded command with a tag. The first release wrote five elements, without one."""
    return b"\x96\x00" + command[1:] if command[:1] == b"\x95" else command
