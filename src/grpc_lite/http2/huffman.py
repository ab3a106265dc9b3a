"""Decodes the Huffman code of HPACK (RFC 7541, 5.2), a byte at a time."""

from functools import cache

from grpc_lite.http2.hpack_tables import HUFFMAN_CODES


class _State:
    """The bits of an incomplete code.

    Attributes:
        is_padding: A string may end here.
        steps: For each byte that has followed so far, the symbols that it completes, and the next state.
    """

    def __init__(self, bits: str) -> None:
        self._bits = bits
        self.is_padding = len(bits) <= 7 and "0" not in bits
        self.steps: list[tuple[bytes, _State] | None] = [None] * 256

    def learn(self, byte: int) -> "tuple[bytes, _State]":
        symbols, bits = bytearray(), self._bits
        for bit in f"{byte:08b}":
            bits += bit
            if (symbol := HUFFMAN_CODES.get(bits)) is not None:
                if symbol > 0xFF:
                    raise ValueError("a string contains the EOS symbol")
                symbols.append(symbol)
                bits = ""
        step = self.steps[byte] = bytes(symbols), _state_of(bits)
        return step


_state_of = cache(_State)  # There are 256 incomplete codes, whose steps take at most 8 MB.
_START = _state_of("")


def decode_huffman(data: bytes) -> bytes:
    """Returns the decoded string, or raises ValueError."""
    parts, state = [], _START
    for byte in data:
        symbols, state = state.steps[byte] or state.learn(byte)
        parts.append(symbols)
    if not state.is_padding:
        raise ValueError("a string ends in the middle of a character")
    return b"".join(parts)
