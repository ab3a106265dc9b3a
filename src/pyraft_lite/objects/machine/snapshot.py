"""Snapshots of a replicated class: arrays of MessagePack.

The elements are a head that tells the cluster version; the clock of the log; the sessions; the members, timers,
idempotency keys and the class's name; and the parts of the state, which end with its marks from cluster version 4.
"""

from collections.abc import Callable, Iterable
from functools import partial
from typing import Any, NamedTuple

import msgspec

from pyraft_lite.core.errors import StorageError
from pyraft_lite.objects.codec.classes import Names
from pyraft_lite.objects.codec.state.codec import StateCodec
from pyraft_lite.objects.codec.state.decoder import Decoder
from pyraft_lite.objects.codec.state.field_changes import Writer
from pyraft_lite.objects.compat import snapshots as legacy
from pyraft_lite.objects.inheritance import service_names
from pyraft_lite.objects.machine.field_copies import UNSEEN, Filled, join_timers, split_timers
from pyraft_lite.objects.machine.idempotency import StoredKeys
from pyraft_lite.objects.machine.sessions import Session
from pyraft_lite.objects.messages import ClusterVersion, Member
from pyraft_lite.runtime.fsm import Sink

_HEAD = ["(cluster version 4)"]

_encode = msgspec.msgpack.encode
_decode = msgspec.msgpack.decode


class Contents(NamedTuple):
    """All that the state machine replicates; see ``ObjectMachine``.

    Attributes:
        timers: The number of the last run of each timed command.
        filled: The fields of the state that were filled with their defaults.
    """

    version: ClusterVersion
    time: float
    sessions: dict[int, Session]
    members: dict[str, Member]
    timers: dict[str, int]
    keys: StoredKeys | None
    state: Any
    filled: Filled


class _Cluster(NamedTuple):
    members: dict[str, Member]
    timers: dict[str, int]
    keys: StoredKeys | None = None
    writer: tuple[str, str] | None = None  # The module and the name of the class, from cluster version 4.


class ObjectSnapshot:
    """Encodes a state machine at once, since the next command changes it.

    Args:
        check: Called again and again meanwhile. It can raise an exception.
    """

    def __init__(self, contents: Contents, codec: StateCodec, check: Callable[[], object]) -> None:
        version, time, sessions, members, timers, keys, state, filled = contents
        timers = join_timers(timers, filled)
        self._unchecked = type(state) if version is ClusterVersion.FIRST else None
        if version is ClusterVersion.EXACT_CALLS:
            head, encoded = _encode(_HEAD), codec.encode_snapshot(state, check, marks=True)
            cluster = _encode(_Cluster(members, timers, keys, (type(state).__module__, type(state).__name__)))
        else:
            head, encoded = legacy.encode_state(version, state, codec, check)
            cluster = legacy.encode_announcements(members, timers)
        self.parts = (head, _encode(time), _encode(sessions), cluster, *encoded.parts)
        self._check_loads = partial(codec.check_loads, encoded)

    def persist(self, sink: Sink) -> None:
        """Writes the snapshot. First checks that it can be restored, since the log before it will be deleted."""
        if self._unchecked is not None:
            legacy.check_state(self._unchecked, self.parts[-1])
        self._check_loads()
        sink.write(b"\xdd" + len(self.parts).to_bytes(4, "big"))
        for part in self.parts:
            sink.write(part)

    def copy_state(self, kind: type) -> Any:
        """Returns the stored attributes, in an object to read only. From cluster version 2, no constructor runs."""
        head, _, _, _, *parts = self.parts
        if self._unchecked is not None:
            return legacy.decode_state(kind, _decode(head), msgspec.Raw(parts[0]))
        return Decoder(_WithoutFactories(kind), parts, object.__new__(kind), Writer(is_current=True)).decode()


class _WithoutFactories(Names):
    """Finding the factory of a ``defaultdict`` would construct the class, whose ``__post_init__`` may have effects."""

    def factory_at(self, kind: type | None, name: str, depth: int) -> None:
        return None


def read_snapshot(snapshot: bytes, kind: type, codec: StateCodec) -> Contents:
    """Decodes a snapshot of any release.

    Raises:
        StorageError: It is not of a replicated class, or needs a newer version of the program.
    """
    try:
        head, time, sessions, cluster, *parts = legacy.add_announcements(_decode(snapshot, type=list[msgspec.Raw]))
    except msgspec.MsgspecError as error:
        text = "the snapshot is not of a replicated class: start the program that wrote it, or use a new directory"
        raise StorageError(text) from error
    defaults: Iterable[str]
    if _decode(head) == _HEAD:
        version, found = ClusterVersion.EXACT_CALLS, _decode(cluster, type=_Cluster)
        announced = legacy.announced_fields(found.members.values())
        state = codec.decode(parts, marks=True, writers=_writers(kind, found), announced=announced)
        defaults = codec.filled
    else:
        version, members, timers, state, defaults = legacy.decode(kind, codec, head, cluster, parts)
        found = _Cluster(members, timers)
    timers, filled = split_timers(found.timers)
    filled |= dict.fromkeys(defaults, UNSEEN)
    clients = _decode(sessions, type=dict[int, Session])
    return Contents(version, _decode(time), clients, found.members, timers, found.keys, state, filled)


def _writers(kind: type, cluster: _Cluster) -> list[type]:
    """Returns which of a class and its bases may have written a snapshot. Its records are named relative to that."""
    if cluster.writer is not None:
        module, name = cluster.writer
        named = service_names(kind).get(name, [])
        return ([each for each in named if each.__module__ == module] or named)[:1]
    return legacy.possible_writers(kind, cluster.members.values())
