"""Header blocks: encodes and decodes them (HPACK, RFC 7541)."""

from functools import cache, lru_cache
from typing import TypeAlias

from grpc_lite.http2.frames import COMPRESSION_ERROR, ENHANCE_YOUR_CALM, ProtocolError
from grpc_lite.http2.hpack_tables import HUFFMAN_CODES, STATIC_TABLE

Headers: TypeAlias = tuple[tuple[bytes, bytes], ...]

MAX_HEADERS = 64 * 1024
"""Size of the headers of one request or response, as RFC 9113, 6.5.2 counts it."""

MAX_DECODED = 4 * MAX_HEADERS
"""Larger headers are not decoded, which ends the connection."""

TABLE_SIZE = 4096
"""Size of the dynamic table, the default."""

NO_TABLE = b"\x20"
"""Sets the size of the dynamic table to 0. The first block after a peer has asked for a smaller table than the default
must begin with its new size (RFC 7541, 4.2), although :func:`encode_literally` uses no table."""

_ENTRY_COST = 32
"""Bytes that an entry counts besides its name and value."""

_LARGEST_INTEGER = 2**28

_MAX_REMEMBERED = 128
_LONGEST_REMEMBERED = 512
"""Number of remembered blocks, and their length in bytes."""


class HeaderDecoder:
    """Decodes the header blocks of one direction of a connection, in order.

    It remembers the blocks that repeat: gRPC clients refer to their headers by table index, and only the timeout
    changes.
    """

    def __init__(self) -> None:
        self._table: list[tuple[bytes, bytes]] = []  # The newest entry first.
        self._table_size = 0
        self._table_limit = TABLE_SIZE
        self._remembered: dict[bytes, Headers] = {}  # Valid until the table changes.

    def decode(self, block: bytes) -> Headers | None:
        """Returns the headers of a block; None if they are larger than MAX_HEADERS.

        Raises:
            ProtocolError: The block is malformed or much too large. No later block can be decoded.
        """
        if (headers := self._remembered.get(block)) is not None:
            return headers
        try:
            return self._decode(block)
        except IndexError as error:
            text = "malformed headers: the block is incomplete, or an index is not in the table"
            raise ProtocolError(text, COMPRESSION_ERROR) from error
        except ValueError as error:
            raise ProtocolError(f"malformed headers: {error}", COMPRESSION_ERROR) from error

    def _decode(self, block: bytes) -> Headers | None:
        headers: list[tuple[bytes, bytes]] = []
        at, end, size, has_changed = 0, len(block), 0, False
        while at < end:
            first = block[at]
            if first >= 0x80:  # An entry of the table.
                index, at = (first & 0x7F, at + 1) if first < 0xFF else _read_integer(block, at, 0x7F)
                header = self._entry(index)
            elif first & 0xE0 == 0x20:
                if headers:
                    raise ValueError("a new table size after the first header")
                limit, at = _read_integer(block, at, 0x1F)
                self._resize(limit)
                has_changed = True
                continue
            else:
                is_new = first >= 0x40
                index, at = _read_integer(block, at, 0x3F if is_new else 0x0F)
                if index:
                    name = self._entry(index)[0]
                else:
                    name, at = _read_string(block, at)
                value, at = _read_string(block, at)
                header = name, value
                if is_new:
                    self._add(header)
                    has_changed = True
            headers.append(header)
            size += len(header[0]) + len(header[1]) + _ENTRY_COST
            if size > MAX_DECODED:
                raise ProtocolError(f"more than {MAX_DECODED} bytes of headers", ENHANCE_YOUR_CALM)
        decoded = tuple(headers) if size <= MAX_HEADERS else None
        if has_changed:
            self._remembered.clear()
        elif decoded is not None and len(self._remembered) < _MAX_REMEMBERED and end <= _LONGEST_REMEMBERED:
            self._remembered[block] = decoded
        return decoded

    def _entry(self, index: int) -> tuple[bytes, bytes]:
        if not index:
            raise ValueError("index 0")
        return STATIC_TABLE[index - 1] if index <= len(STATIC_TABLE) else self._table[index - len(STATIC_TABLE) - 1]

    def _add(self, header: tuple[bytes, bytes]) -> None:
        self._table.insert(0, header)
        self._table_size += len(header[0]) + len(header[1]) + _ENTRY_COST
        self._evict()

    def _resize(self, limit: int) -> None:
        if limit > TABLE_SIZE:
            raise ValueError(f"a table of {limit} bytes, more than {TABLE_SIZE}")
        self._table_limit = limit
        self._evict()

    def _evict(self) -> None:
        while self._table_size > self._table_limit:
            name, value = self._table.pop()
            self._table_size -= len(name) + len(value) + _ENTRY_COST


def _read_integer(block: bytes, at: int, mask: int) -> tuple[int, int]:
    """Returns the integer in the lowest bits of a byte, which may continue in others, and where the next field is."""
    value, shift = block[at] & mask, 0
    at += 1
    if value < mask:
        return value, at
    while True:
        byte = block[at]
        value += (byte & 0x7F) << shift
        at, shift = at + 1, shift + 7
        if value > _LARGEST_INTEGER or shift > 35:
            raise ValueError("an integer is too large")
        if byte < 0x80:
            return value, at


def _read_string(block: bytes, at: int) -> tuple[bytes, int]:
    is_coded = block[at] >= 0x80
    length, at = _read_integer(block, at, 0x7F)
    end = at + length
    if end > len(block):
        raise ValueError("a string is longer than the block")
    text = block[at:end]
    return _decode_huffman(text) if is_coded else text, end


def _decode_huffman(data: bytes) -> bytes:
    decoded, bits = bytearray(), ""
    for byte in data:
        symbols, bits = _decode_byte(bits, byte)
        decoded += symbols
    if len(bits) > 7 or "0" in bits:  # Up to seven ones pad the last byte (RFC 7541, 5.2).
        raise ValueError("a string ends in the middle of a character")
    return bytes(decoded)


@cache  # At most 14 MB: there are 256 incomplete codes, and 256 bytes.
def _decode_byte(bits: str, byte: int) -> tuple[bytes, str]:
    """Appends a byte to the bits of an incomplete code. Returns the symbols that it completes, and the bits left."""
    symbols = bytearray()
    for bit in f"{byte:08b}":
        bits += bit
        if (symbol := HUFFMAN_CODES.get(bits)) is not None:
            if symbol > 0xFF:
                raise ValueError("a string contains the EOS symbol")
            symbols.append(symbol)
            bits = ""
    return bytes(symbols), bits


@lru_cache(64)  # Small, since a peer may cause long headers.
def encode_literally(headers: Headers) -> bytes:
    """Returns a block that uses no table, so it is the same on every connection. Receivers that remember blocks decode
    it fast."""
    block = bytearray()
    for name, value in headers:
        if name == b":status" and value == b"200":
            block += b"\x88"
        else:
            block += b"\0" + _string(name) + _string(value)
    return bytes(block)


def _string(value: bytes) -> bytes:
    """Returns a string literal without Huffman coding (RFC 7541, 5.2)."""
    length = len(value)
    if length < 0x7F:
        return b"%c" % length + value
    coded, length = bytearray(b"\x7f"), length - 0x7F
    while length >= 0x80:
        coded.append(length & 0x7F | 0x80)
        length >>= 7
    return bytes(coded) + b"%c" % length + value
