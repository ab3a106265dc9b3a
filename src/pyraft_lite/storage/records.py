"""Encodes log entries as records, which the database and the journal share. All numbers are big-endian.

    crc32 of the index and the rest u32 | term u64 | type u8 | seconds i64 | nanoseconds u32 |
    size of the extensions u32 | extensions | data

LMDB has no checksums, so each record carries its own, at the cost of a CRC-32 for every read and write. The index is
the record's key, and is not repeated in the record. The checksum covers it, so an intact record that turns up under the
wrong index counts as corrupt.

Seconds and nanoseconds are separate because Go's zero time, in nanoseconds, does not fit in 64 bits.
"""

import struct
from functools import lru_cache
from zlib import crc32

from pyraft_lite.core.entry import NANOSECONDS, Entry, EntryType
from pyraft_lite.storage.rewrite_database import CHECKSUM_BYTES, stored_checksum

_HEAD = struct.Struct(">QBqII")


def seal(key: bytes, value: bytes) -> bytes:
    """Prefixes ``value`` with a checksum of the key and the value, so that it is valid only under that key."""
    return crc32(value, crc32(key)).to_bytes(CHECKSUM_BYTES, "big") + value


def encode_index(index: int) -> bytes:
    """Returns the key of an entry. Keys sort as their indexes do."""
    return index.to_bytes(8, "big")


def encode_entry(entry: Entry) -> bytes:
    """Returns the record of an entry. It inlines :func:`seal`, since every node encodes every entry."""
    head = _encode_head(entry.term, entry.type, entry.appended_at, len(entry.extensions))
    value = head + entry.extensions + entry.data
    return crc32(value, crc32(entry.index.to_bytes(8, "big"))).to_bytes(CHECKSUM_BYTES, "big") + value


@lru_cache(16)  # The entries of a batch usually have the same header, so it is packed only once.
def _encode_head(term: int, type: EntryType, appended_at: int, extensions_size: int) -> bytes:
    return _HEAD.pack(term, type, *divmod(appended_at, NANOSECONDS), extensions_size)


def decode_entry(index: int, record: bytes | memoryview) -> Entry:
    """Returns the entry that was written at ``index``.

    Raises:
        ValueError: the record is corrupt, or has a type this program does not know.
    """
    value = memoryview(record)[CHECKSUM_BYTES:]
    if stored_checksum(record) != crc32(value, crc32(encode_index(index))):
        raise ValueError("its checksum is wrong")
    if len(value) < _HEAD.size:
        raise ValueError("it is too short")
    term, type, seconds, nanoseconds, extensions_size = _HEAD.unpack_from(value)
    data_at = _HEAD.size + extensions_size
    return Entry(
        index,
        term,
        EntryType(type),
        bytes(value[data_at:]),
        bytes(value[_HEAD.size : data_at]),
        seconds * NANOSECONDS + nanoseconds,
    )
