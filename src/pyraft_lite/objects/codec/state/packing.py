"""Writes MessagePack of any size. If memory runs out, msgspec's ``encode`` crashes, whereas ``encode_into`` raises."""

from typing import cast

import msgspec

MAX_COPY_BYTES = 16 * 1024 * 1024

_encode_into = msgspec.msgpack.Encoder().encode_into


def pack(value: object) -> bytes:
    """Encodes a value. A large result stays an unhashable ``bytearray``, since a copy would double its memory.

    Raises:
        MemoryError: The result does not fit into memory.
    """
    buffer = bytearray()
    _encode_into(value, buffer)
    if len(buffer) > MAX_COPY_BYTES:
        return cast(bytes, buffer)
    return bytes(buffer)
