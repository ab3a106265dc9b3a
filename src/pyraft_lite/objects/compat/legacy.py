"""The formats of previous releases, which nodes still read, and write while a member needs them.

Nodes up to 0.11 store only the announcements that they know, and pass them on in snapshots. So until the cluster has
version 4, all other facts about members and timers travel inside those announcements, under names that no method or
node can have.
"""

import base64
import zlib
from collections.abc import Iterable
from contextlib import suppress
from typing import Any, get_args, get_origin

import msgspec

from pyraft_lite.core.errors import StorageError
from pyraft_lite.objects.codec.hints import hints_of
from pyraft_lite.objects.codec.records import fields_of
from pyraft_lite.objects.messages import ClusterVersion, Member

_VERSION, _SHAPES, _TIMERS = "(rules)", "(shapes)", "(timers)"

_encode = msgspec.msgpack.encode
_decode = msgspec.msgpack.decode


class Announcement(msgspec.Struct, array_like=True, frozen=True, forbid_unknown_fields=True, tag=1):
    """A :class:`Member`, as every release accepts it."""

    node: str
    commands: dict[str, int]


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


def encode_announcements(members: dict[str, Member], timers: dict[str, int]) -> bytes:
    """Returns the part of a snapshot that has the members and the timers."""
    announcements = {node: to_announcement(member) for node, member in members.items()}
    return _encode(announcements | ({_TIMERS: Announcement(_TIMERS, timers)} if timers else {}))


def decode_announcements(data: msgspec.Raw) -> tuple[dict[str, Member], dict[str, int]]:
    """Returns the members and the timers of a snapshot."""
    announcements = _decode(data, type=dict[str, Announcement])
    timers = announcements.pop(_TIMERS, Announcement(_TIMERS, {})).commands
    return {node: to_member(each) for node, each in announcements.items()}, timers


# -- cluster version 1 -------------------------------------------------------------------------------------------------


def add_tag(command: bytes) -> bytes:
    """Returns an encoded command with a tag. The first release wrote five elements, without one."""
    return b"\x96\x00" + command[1:] if command[:1] == b"\x95" else command


def add_announcements(parts: list[msgspec.Raw]) -> list[msgspec.Raw]:
    """Returns the parts of a snapshot with announcements, which the first release did not write."""
    return [*parts[:3], msgspec.Raw(b"\x80"), parts[3]] if len(parts) == 4 else parts


def encode_state(state: Any) -> tuple[bytes, bytes]:
    """Returns the names of the fields, and the fields without their classes."""
    fields = {name: getattr(state, name) for name in fields_of(type(state))}
    return _encode([*fields]), _encode(fields)


def decode_state(kind: type, names: Iterable[str], data: msgspec.Raw) -> Any:
    """Returns the state, with the classes that its annotations name.

    Raises:
        StorageError: This version of the program lacks a field.
    """
    if unknown := sorted(set(names) - set(fields_of(kind))):
        text = f"the snapshot has the field {unknown[0]!r}, which this version of the program lacks"
        raise StorageError(f"{text}; install a newer version")
    return _decode(data, type=kind)


def check_state(kind: type, data: bytes) -> None:
    """Checks that an encoded state can be decoded.

    Raises:
        TypeError: A field does not match its annotation.
    """
    hints = hints_of(kind)
    for name, value in _decode(data, type=dict[str, msgspec.Raw]).items():
        try:
            _check_type(value, hints[name])
        except msgspec.ValidationError as error:
            raise TypeError(f"{kind.__name__}.{name} does not match its annotation: {error}") from None


def _check_type(data: msgspec.Raw, hint: Any) -> None:
    """Checks that a value has a type. Decodes large ones in pieces, since nothing else runs while msgspec decodes."""
    types = get_args(hint)
    pieces: Iterable[msgspec.Raw]
    if get_origin(hint) is dict:
        pieces = _decode(data, type=dict[types[0], msgspec.Raw]).values()  # type: ignore[valid-type]
    elif get_origin(hint) is list:
        pieces = _decode(data, type=list[msgspec.Raw])
    else:
        _decode(data, type=hint)
        return
    decoder = msgspec.msgpack.Decoder(types[-1])
    for piece in pieces:
        decoder.decode(piece)
