"""The appendix: an optional part of an encoded state, to which no other part refers. States up to 0.13 lack it."""

from collections.abc import Sequence

import msgspec

from pyraft_lite.objects.codec.state.packing import pack

_CODE = 1
_EXTENSIONS = frozenset((*range(0xC7, 0xCA), *range(0xD4, 0xD9)))
"""The first bytes of MessagePack's extensions. No other part is an extension."""


class Appendix(msgspec.Struct, array_like=True):
    """The contents of the appendix.

    Attributes:
        fields: The module, the name and the declared fields of each model. They tell a field that a different version
            of the class has added or removed from a key that a command has added or deleted.
        attributes: The numbers of the chunks that have the undeclared attributes of Structs. Each item of a chunk is an
            encoded pair: the number of the object, and its attributes.
    """

    fields: list[tuple[str | None, str, list[str]]] = []
    attributes: list[int] = []


def encode_appendix(appendix: Appendix) -> tuple[bytes, ...]:
    """Returns one part, or none if the appendix is empty."""
    if appendix == Appendix():
        return ()
    return (pack(msgspec.msgpack.Ext(_CODE, pack(appendix))),)


def find_appendix(parts: Sequence[msgspec.Raw | bytes]) -> Appendix:
    """Returns the appendix, which only the marks can follow."""
    for part in parts[-2:]:
        if memoryview(part)[0] in _EXTENSIONS:
            return msgspec.msgpack.decode(msgspec.msgpack.decode(part).data, type=Appendix)
    return Appendix()
