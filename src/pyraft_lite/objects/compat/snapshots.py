"""The snapshots of cluster versions 1 and 2, which nodes still read, and write while a member needs them."""

import re
from collections.abc import Callable, Iterable
from typing import Any, NamedTuple, get_args, get_origin

import msgspec

from pyraft_lite.core.errors import StorageError
from pyraft_lite.objects.codec.calls.forms import OWN, decode_shape
from pyraft_lite.objects.codec.classes import lineage_of
from pyraft_lite.objects.codec.hints import hints_of
from pyraft_lite.objects.codec.records import fields_of
from pyraft_lite.objects.codec.state.codec import Encoded, StateCodec
from pyraft_lite.objects.compat.entries import Announcement, to_announcement, to_member
from pyraft_lite.objects.messages import ClusterVersion, Member
from pyraft_lite.objects.methods import methods_of

_SECOND_HEAD = "(rules 2)"
"""Version 1 has the names of the fields there. So previous releases report a newer head as a field that they lack."""

_TIMERS = "(timers)"
"""The timers are stored as the announcement of a node with this id, which nodes up to 0.11 pass on."""

_encode = msgspec.msgpack.encode
_decode = msgspec.msgpack.decode


class Decoded(NamedTuple):
    """The contents of a legacy snapshot, except for the clock and the sessions, whose format has never changed."""

    version: ClusterVersion
    members: dict[str, Member]
    timers: dict[str, int]
    state: Any
    filled: Iterable[str] = ()


def encode_state(
    version: ClusterVersion, state: Any, codec: StateCodec, check: Callable[[], object]
) -> tuple[bytes, Encoded]:
    """Returns the head of a snapshot, and the state."""
    if version is ClusterVersion.FIRST:
        fields = {name: getattr(state, name) for name in fields_of(type(state))}
        return _encode([*fields]), Encoded((_encode(fields),), {})
    return _encode(_SECOND_HEAD), codec.encode_snapshot(state, check, marks=False)


def encode_announcements(members: dict[str, Member], timers: dict[str, int]) -> bytes:
    """Returns the part of a snapshot that has the members and the timers."""
    announcements = {node: to_announcement(member) for node, member in members.items()}
    return _encode(announcements | ({_TIMERS: Announcement(_TIMERS, timers)} if timers else {}))


def decode(kind: type, codec: StateCodec, head: msgspec.Raw, cluster: msgspec.Raw, parts: list[msgspec.Raw]) -> Decoded:
    """Decodes the elements of a snapshot.

    Raises:
        StorageError: It needs a newer version of the program.
    """
    announcements = _decode(cluster, type=dict[str, Announcement])
    timers = announcements.pop(_TIMERS, Announcement(_TIMERS, {})).commands
    members = {node: to_member(each) for node, each in announcements.items()}
    if _decode(head) != _SECOND_HEAD:
        return Decoded(ClusterVersion.FIRST, members, timers, decode_state(kind, _decode(head), parts[0]))
    state = codec.decode(parts, marks=False, writers=possible_writers(kind, members.values()))
    return Decoded(ClusterVersion.EXACT_STATE, members, timers, state, codec.filled)


def possible_writers(kind: type, members: Iterable[Member]) -> list[type]:
    """Returns which of a class and its bases may have written a snapshot: those with all announced commands."""
    methods = methods_of(kind)
    announced = {name for member in members for name in member.commands} & methods.keys()
    return [each for each in lineage_of(kind) if all(methods_of(each).get(x) is methods[x] for x in announced)]


def announced_fields(members: Iterable[Member]) -> dict[str, set[str]]:
    """Returns the fields of the classes in commands' arguments. Snapshots up to 0.13 list a model's nowhere else."""
    found: dict[str, set[str]] = {}
    for shape in {shape for member in members for shape in member.shapes.values()}:
        try:
            layouts = decode_shape(shape).layouts
        except msgspec.MsgspecError:  # From a later release, or from ``raftadmin apply_log``.
            continue
        for key, layout in layouts.items():
            name = re.sub(r" \d+$", "", key.removeprefix(OWN))  # Classes with the same name are numbered.
            found.setdefault(name, set()).update(layout.fields)
    return found


# -- cluster version 1 -------------------------------------------------------------------------------------------------


def add_announcements(parts: list[msgspec.Raw]) -> list[msgspec.Raw]:
    """Returns the parts of a snapshot with announcements, which the first release did not write."""
    return [*parts[:3], msgspec.Raw(b"\x80"), parts[3]] if len(parts) == 4 else parts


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
