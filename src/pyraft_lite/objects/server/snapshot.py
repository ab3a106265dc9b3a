"""Snapshots of a replicated object: arrays of MessagePack.

The first elements are the rules, or by the rules 1 the names of the fields; the clock of the log; the sessions; and the
announcements of the nodes. The state follows.
"""

from collections.abc import Iterable
from typing import Any, NamedTuple, get_args, get_origin, get_type_hints

import msgspec

from pyraft_lite.core.errors import StorageError
from pyraft_lite.objects.base import Base
from pyraft_lite.runtime.fsm import Sink

_decode = msgspec.msgpack.decode


def split_snapshot(snapshot: bytes) -> list[msgspec.Raw]:
    """Returns the elements of a snapshot. Adds the announcements, which the first replicated objects did not write.

    Raises:
        StorageError: The snapshot is not of a replicated object.
    """
    try:
        parts = _decode(snapshot, type=list[msgspec.Raw])
    except msgspec.MsgspecError as error:
        text = "the snapshot is not of a replicated class: start the program that wrote it, or use another directory"
        raise StorageError(text) from error
    return [*parts[:3], msgspec.Raw(b"\x80"), parts[3]] if len(parts) == 4 else parts


class ObjectSnapshot(NamedTuple):
    """A replicated object at one moment.

    Attributes:
        parts: The encoded elements.
        kind: By the rules 1, the class, whose annotations the state must match.
    """

    parts: tuple[bytes, ...]
    kind: type[Base] | None = None

    def persist(self, sink: Sink) -> None:
        """Writes the snapshot. First checks that it can be restored, since the log before it will be deleted."""
        if self.kind is not None:
            hints = get_type_hints(self.kind)
            for name, value in _decode(self.parts[-1], type=dict[str, msgspec.Raw]).items():
                try:
                    _check_type(value, hints[name])
                except msgspec.ValidationError as error:
                    raise TypeError(f"{self.kind.__name__}.{name} does not match its annotation: {error}") from None
        sink.write(b"\xdd" + len(self.parts).to_bytes(4, "big"))
        for part in self.parts:
            sink.write(part)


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
