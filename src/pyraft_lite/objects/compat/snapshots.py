"""The layouts of snapshots: how each cluster version encodes the state, and what the cluster knows besides.

``machine/snapshot.py`` describes the elements of a snapshot, and ``formats.py`` assigns a layout to each version.
"""

import re
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Sequence
from typing import Any, NamedTuple, get_args, get_origin

import msgspec

from pyraft_lite.core.errors import StorageError
from pyraft_lite.objects.codec.calls.forms import OWN, decode_shape
from pyraft_lite.objects.codec.classes import Names, lineage_of
from pyraft_lite.objects.codec.hints import hints_of
from pyraft_lite.objects.codec.records import fields_of
from pyraft_lite.objects.codec.state.codec import Encoded, StateCodec
from pyraft_lite.objects.codec.state.decoder import Decoder
from pyraft_lite.objects.codec.state.field_changes import Writer
from pyraft_lite.objects.codec.state.packing import pack
from pyraft_lite.objects.compat import pseudo_names
from pyraft_lite.objects.compat.entries import Announcement, to_announcement, to_member
from pyraft_lite.objects.inheritance import service_names
from pyraft_lite.objects.messages import Member, StoredKeys
from pyraft_lite.objects.methods import methods_of

_decode = msgspec.msgpack.decode


class ClusterData(NamedTuple):
    """The fourth element of a snapshot.

    Attributes:
        timers: The number of the last run of each timed command.
        copy_ids: The ids of the copies of fields; see ``machine/field_copies.py``.
        keys: The idempotency keys, from cluster version 4.
        writer: The module and the name of the replicated class, from cluster version 4.
    """

    members: dict[str, Member]
    timers: dict[str, int]
    copy_ids: dict[str, int]
    keys: StoredKeys | None = None
    writer: tuple[str, str] | None = None


class DecodedState(NamedTuple):
    """A state, and those of its fields that the snapshot lacked, which have their defaults."""

    state: Any
    filled: Iterable[str]


class SnapshotLayout(ABC):
    """Encodes and decodes the elements of a snapshot that differ between cluster versions.

    Attributes:
        head: The first element of each snapshot, which identifies the layout; None if it depends on the class.
        marks_defaults: The snapshot marks the fields that have their defaults, so a class can be rolled back.
    """

    marks_defaults = False

    def __init__(self, head: str | list[str] | None) -> None:
        self.head = head

    def encode_head(self, kind: type) -> bytes:
        """Returns the first element of a snapshot of a class."""
        return pack(self.head)

    def encode_cluster(self, cluster: ClusterData) -> bytes:
        """Encodes the members and the timers as announcements, as cluster versions 1 and 2 store them."""
        announcements = {node: to_announcement(member) for node, member in cluster.members.items()}
        timers = _join_timers(cluster)
        if timers:
            announcements[pseudo_names.TIMERS] = Announcement(pseudo_names.TIMERS, timers)
        return pack(announcements)

    def decode_cluster(self, data: msgspec.Raw) -> ClusterData:
        """Reverses :meth:`encode_cluster`."""
        announcements = _decode(data, type=dict[str, Announcement])
        stored_timers = {}
        if pseudo_names.TIMERS in announcements:
            stored_timers = announcements.pop(pseudo_names.TIMERS).commands
        members = {node: to_member(each) for node, each in announcements.items()}
        timers, copy_ids = _split_timers(stored_timers)
        return ClusterData(members, timers, copy_ids)

    def encode_state(self, state: Any, codec: StateCodec, check: Callable[[], object]) -> Encoded:
        """Encodes a state, and calls ``check`` again and again meanwhile."""
        return codec.encode_snapshot(state, check, marks=self.marks_defaults)

    def check_state(self, kind: type, encoded: Encoded, codec: StateCodec) -> None:
        """Raises an exception if an encoded state could not be restored."""
        codec.check_loads(encoded)

    @abstractmethod
    def decode_state(
        self, kind: type, codec: StateCodec, head: msgspec.Raw, cluster: ClusterData, parts: list[msgspec.Raw]
    ) -> DecodedState:
        """Decodes a state that any version of the program has written.

        Raises:
            StorageError: The state needs a newer version of the program.
        """

    def copy_state(self, kind: type, head: bytes, parts: Sequence[bytes]) -> Any:
        """Decodes a state that this process has encoded, into an object to read only. No constructor runs."""
        target: object = object.__new__(kind)
        return Decoder(_WithoutFactories(kind), parts, target, Writer(is_current=True)).decode()


class AnnotatedLayout(SnapshotLayout):
    """Cluster version 1: the state is one part, which msgspec encodes by the annotations. The head lists its fields."""

    def __init__(self) -> None:
        super().__init__(head=None)

    def encode_head(self, kind: type) -> bytes:
        return pack(list(fields_of(kind)))

    def encode_state(self, state: Any, codec: StateCodec, check: Callable[[], object]) -> Encoded:
        fields = {name: getattr(state, name) for name in fields_of(type(state))}
        return Encoded((pack(fields),), {})

    def check_state(self, kind: type, encoded: Encoded, codec: StateCodec) -> None:
        hints = hints_of(kind)
        for name, value in _decode(encoded.parts[0], type=dict[str, msgspec.Raw]).items():
            try:
                _check_type(value, hints[name])
            except msgspec.ValidationError as error:
                raise TypeError(f"{kind.__name__}.{name} does not match its annotation: {error}") from None
        super().check_state(kind, encoded, codec)

    def decode_state(
        self, kind: type, codec: StateCodec, head: msgspec.Raw, cluster: ClusterData, parts: list[msgspec.Raw]
    ) -> DecodedState:
        return DecodedState(_decode_by_annotations(kind, head, parts[0]), filled=())

    def copy_state(self, kind: type, head: bytes, parts: Sequence[bytes]) -> Any:
        """Unlike the later layouts, this one runs the constructor."""
        return _decode_by_annotations(kind, head, parts[0])


class ExactLayout(SnapshotLayout):
    """Cluster version 2: the state is stored as it is, regardless of the annotations."""

    def decode_state(
        self, kind: type, codec: StateCodec, head: msgspec.Raw, cluster: ClusterData, parts: list[msgspec.Raw]
    ) -> DecodedState:
        state = codec.decode(parts, marks=False, writers=_possible_writers(kind, cluster))
        return DecodedState(state, codec.filled)


class _Cluster(NamedTuple):
    """``ClusterData`` as cluster version 4 stores it."""

    members: dict[str, Member]
    timers: dict[str, int]
    keys: StoredKeys | None = None
    writer: tuple[str, str] | None = None


class MarkedLayout(SnapshotLayout):
    """Cluster version 4: adds the idempotency keys, the name of the class, and the marks, which end the state."""

    marks_defaults = True

    def encode_cluster(self, cluster: ClusterData) -> bytes:
        return pack(_Cluster(cluster.members, _join_timers(cluster), cluster.keys, cluster.writer))

    def decode_cluster(self, data: msgspec.Raw) -> ClusterData:
        stored = _decode(data, type=_Cluster)
        timers, copy_ids = _split_timers(stored.timers)
        return ClusterData(stored.members, timers, copy_ids, stored.keys, stored.writer)

    def decode_state(
        self, kind: type, codec: StateCodec, head: msgspec.Raw, cluster: ClusterData, parts: list[msgspec.Raw]
    ) -> DecodedState:
        announced = _announced_fields(cluster.members.values())
        state = codec.decode(parts, marks=True, writers=_possible_writers(kind, cluster), announced=announced)
        return DecodedState(state, codec.filled)


def add_announcements(elements: list[msgspec.Raw]) -> list[msgspec.Raw]:
    """Returns the elements of a snapshot with announcements, which the oldest snapshots lack."""
    if len(elements) != 4:
        return elements
    head, time, sessions, state = elements
    return [head, time, sessions, msgspec.Raw(pack({})), state]


def _join_timers(cluster: ClusterData) -> dict[str, int]:
    """Returns the timers of a snapshot. They carry the ids of the copies, which have no element of their own."""
    stored = dict(cluster.timers)
    for field, copy_id in cluster.copy_ids.items():
        stored[pseudo_names.FILLED + field] = copy_id
    return stored


def _split_timers(stored: dict[str, int]) -> tuple[dict[str, int], dict[str, int]]:
    """Reverses :func:`_join_timers`: returns the real timers, and the ids of the copies."""
    timers = {}
    copy_ids = {}
    for name, number in stored.items():
        if name.startswith(pseudo_names.FILLED):
            copy_ids[name.removeprefix(pseudo_names.FILLED)] = number
        else:
            timers[name] = number
    return timers, copy_ids


def _possible_writers(kind: type, cluster: ClusterData) -> list[type]:
    """Returns which of a class and its bases may have written a snapshot. Its records are named relative to that."""
    if cluster.writer is not None:
        module, name = cluster.writer
        same_name = service_names(kind).get(name, [])
        same_module = [each for each in same_name if each.__module__ == module]
        return same_module[:1] or same_name[:1]
    # The snapshot does not say, so any class that has all announced commands may be the writer.
    methods = methods_of(kind)
    announced = {name for member in cluster.members.values() for name in member.commands} & methods.keys()

    def has_announced_commands(candidate: type) -> bool:
        return all(methods_of(candidate).get(name) is methods[name] for name in announced)

    return [each for each in lineage_of(kind) if has_announced_commands(each)]


def _announced_fields(members: Iterable[Member]) -> dict[str, set[str]]:
    """Returns the fields of the classes in commands' arguments. Without an appendix, only these list a model's."""
    found: dict[str, set[str]] = {}
    for shape in {shape for member in members for shape in member.shapes.values()}:
        try:
            layouts = decode_shape(shape).layouts
        except msgspec.MsgspecError:  # The names of the parameters, or a shape of a later release.
            continue
        for key, layout in layouts.items():
            name = re.sub(r" \d+$", "", key.removeprefix(OWN))  # Classes with the same name are numbered.
            found.setdefault(name, set()).update(layout.fields)
    return found


class _WithoutFactories(Names):
    """Finding the factory of a ``defaultdict`` would construct the class, whose ``__post_init__`` may have effects."""

    def factory_at(self, kind: type | None, name: str, depth: int) -> None:
        return None


def _decode_by_annotations(kind: type, head: bytes | msgspec.Raw, data: bytes | msgspec.Raw) -> Any:
    """Returns a state of cluster version 1, with the classes that its annotations name.

    Raises:
        StorageError: This version of the program lacks a field.
    """
    unknown = sorted(set(_decode(head)) - set(fields_of(kind)))
    if unknown:
        text = f"the snapshot has the field {unknown[0]!r}, which this version of the program lacks"
        raise StorageError(f"{text}; install a newer version")
    return _decode(data, type=kind)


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
