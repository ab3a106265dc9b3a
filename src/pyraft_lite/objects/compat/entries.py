"""The log entries of cluster versions 1 and 2.

These versions store a member as an ``Announcement``, which has only its commands. All other facts about the member are
disguised as commands; see ``pseudo_names.py``. The RPC ``Announce`` has the same form in every cluster version.
"""

import base64
import zlib
from contextlib import suppress

import msgspec

from pyraft_lite.objects.compat import pseudo_names
from pyraft_lite.objects.messages import Member

_UNANNOUNCED_VERSION = 1
"""The cluster version of a member whose announcement has none."""

_ARRAY_OF_FIVE = b"\x95"
_ARRAY_OF_SIX_WITH_TAG = b"\x96\x00"


class Announcement(msgspec.Struct, array_like=True, frozen=True, forbid_unknown_fields=True, tag=1):
    """A :class:`Member`, as every cluster version accepts it."""

    node: str
    commands: dict[str, int]


def to_announcement(member: Member) -> Announcement:
    """Wraps a member."""
    commands = dict(member.commands)
    commands[pseudo_names.RULES] = member.version
    if member.shapes:
        commands[pseudo_names.SHAPES + _pack_shapes(member.shapes)] = 0
    return Announcement(member.node, commands)


def to_member(announcement: Announcement) -> Member:
    """Unwraps a member."""
    version = _UNANNOUNCED_VERSION
    commands: dict[str, int] = {}
    shapes: dict[str, bytes] = {}
    for name, number in announcement.commands.items():
        if name == pseudo_names.RULES:
            version = number
        elif name.startswith(pseudo_names.SHAPES):
            # Without shapes, the leader can still check the number of parameters.
            with suppress(ValueError, zlib.error, msgspec.DecodeError):
                shapes = _unpack_shapes(name.removeprefix(pseudo_names.SHAPES))
        else:
            commands[name] = number
    return Member(announcement.node, version, commands, shapes)


def _pack_shapes(shapes: dict[str, bytes]) -> str:
    compressed = zlib.compress(msgspec.msgpack.encode(shapes))
    return base64.b64encode(compressed).decode()


def _unpack_shapes(text: str) -> dict[str, bytes]:
    encoded = zlib.decompress(base64.b64decode(text))
    return msgspec.msgpack.decode(encoded, type=dict[str, bytes])


def add_tag(command: bytes) -> bytes:
    """Returns an encoded command with a tag. The oldest logs have commands of five elements, without one."""
    if command[:1] == _ARRAY_OF_FIVE:
        return _ARRAY_OF_SIX_WITH_TAG + command[1:]
    return command
