"""Header blocks, compared with the library hpack."""

from collections.abc import Sequence
from random import Random
from typing import NamedTuple

import hpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from grpc_lite.http2.field_rules import defect_in_request
from grpc_lite.http2.frames import COMPRESSION_ERROR, ENHANCE_YOUR_CALM, ProtocolError
from grpc_lite.http2.headers import (
    MAX_DECODED,
    MAX_HEADERS,
    HeaderDecoder,
    Headers,
    encode_literally,
)

TABLE = 4096
NEWEST = 62
"""The index of the newest header in the table."""

NAMES = st.sampled_from([b":path", b"te", b"grpc-timeout", b"a", b"b"]) | st.binary(max_size=5)
VALUES = st.sampled_from([b"trailers", b"1S", b"x", b"y"]) | st.binary(max_size=200)
LISTS: st.SearchStrategy[Headers] = st.lists(st.tuples(NAMES, VALUES), max_size=6).map(tuple)
SIZES = st.sampled_from([0, 33, 40, 100, 200, TABLE]) | st.integers(0, TABLE)


def integer(value: int, bits: int, flags: int) -> bytes:
    """RFC 7541, 5.1."""
    most = (1 << bits) - 1
    if value < most:
        return bytes((flags | value,))
    value -= most
    coded = bytearray((flags | most,))
    while value >= 128:
        coded.append(value & 0x7F | 0x80)
        value >>= 7
    return bytes((*coded, value))


def string(value: bytes) -> bytes:
    return integer(len(value), 7, 0) + value


def indexed(place: int) -> bytes:
    return integer(place, 7, 0x80)


def inserted(name: bytes, value: bytes) -> bytes:
    return b"\x40" + string(name) + string(value)


def passing(name: bytes, value: bytes) -> bytes:
    """Returns a literal that does not change the table."""
    return b"\0" + string(name) + string(value)


def resized(size: int) -> bytes:
    return integer(size, 5, 0x20)


class Plain:
    """What hpack makes of a sequence of blocks."""

    def __init__(self) -> None:
        self._hpack = hpack.Decoder(max_header_list_size=MAX_DECODED)

    def decode(self, block: bytes) -> Headers | int | None:
        """The headers, None if they are too large, or the code of the error that ends the connection."""
        try:
            headers = tuple((bytes(name), bytes(value)) for name, value in self._hpack.decode(block, raw=True))
            return headers if sum(len(name) + len(value) + 32 for name, value in headers) <= MAX_HEADERS else None
        except hpack.OversizedHeaderListError:
            return ENHANCE_YOUR_CALM
        except hpack.HPACKError:
            return COMPRESSION_ERROR


def check(blocks: Sequence[bytes]) -> list[Headers | int | None]:
    """Decodes consecutive blocks, compares the results with hpack's, and returns them."""
    ours, plain = HeaderDecoder(), Plain()
    outcomes: list[Headers | int | None] = []
    for block in blocks:
        outcomes.append(plain.decode(block))
        try:
            outcome: Headers | int | None = ours.decode(block)
        except ProtocolError as error:
            outcome = error.code
        assert outcome == outcomes[-1]
        if isinstance(outcome, int):
            break
    return outcomes


# -- decoding ---------------------------------------------------------------------------------------------------------


class Sent(NamedTuple):
    """The input of an encoder."""

    headers: Headers
    huffman: bool
    sensitive: bool
    size: int | None


@given(st.lists(st.builds(Sent, LISTS, st.booleans(), st.booleans(), st.none() | SIZES), max_size=12), st.data())
def test_the_output_of_any_encoder_is_decoded(sent: list[Sent], data: st.DataObject) -> None:
    if sent:  # Headers that come again are what the decoder remembers.
        sent += data.draw(st.lists(st.sampled_from(sent), max_size=8))
    encoder = hpack.Encoder()
    blocks = []
    for each in sent:
        if each.size is not None:
            encoder.header_table_size = each.size
        fields = [(name, value, each.sensitive) for name, value in each.headers]
        blocks.append(encoder.encode(fields, huffman=each.huffman))
    assert check(blocks) == [each.headers for each in sent]


@pytest.mark.parametrize("seed", range(10))
def test_unique_values_evict_the_repeated_ones_in_a_table_of_any_size(seed):
    random, encoder = Random(seed), hpack.Encoder()
    repeated = [(b"name-%d" % each, random.randbytes(random.choice([0, 5, 127, 400]))) for each in range(6)]
    sent, blocks = [], []
    for _ in range(120):
        if random.random() < 0.05:
            encoder.header_table_size = random.choice([0, TABLE, TABLE, random.randrange(TABLE)])
        unique = [(b"id", random.randbytes(random.choice([1, 16])).hex().encode()) for _ in range(3)]
        sent.append(tuple(random.sample(repeated + unique, random.randrange(10))))
        blocks.append(encoder.encode(sent[-1], huffman=random.random() < 0.8))
    assert check(blocks) == sent


def huffman_field(code):
    return b"\0" + string(b"name") + integer(len(code), 7, 0x80) + code


@pytest.mark.parametrize("seed", range(10))
def test_huffman_strings_are_decoded_or_rejected_as_by_hpack(seed):
    random, coder = Random(seed), hpack.Encoder().huffman_coder
    for _ in range(300):
        alphabet = random.choice([b"aeiost012", bytes(range(32, 127)), bytes(range(256))])
        code = bytearray(coder.encode(bytes(random.choices(alphabet, k=random.randrange(random.choice([5, 300]))))))
        if code and random.random() < 0.4:
            code[random.choice([-1, random.randrange(len(code))])] = random.choice([0xFF, random.randrange(256)])
        code += b"\xff" * random.choice([0, 0, 0, 1, 4])
        check([huffman_field(bytes(code)), indexed(2)])


@pytest.mark.parametrize("letter", [b"a", b"Z"], ids=["5 bits", "8 bits"])
@pytest.mark.parametrize(("size", "fits"), [(43_000, True), (65_496, True), (65_536, False), (70_000, False)])
def test_a_huge_huffman_string_fails_only_its_block(letter, size, fits):
    code = hpack.Encoder().huffman_coder.encode(letter * 8) * (size // 8)
    decoder = HeaderDecoder()
    decoder.decode(inserted(b"a", b"b"))
    assert decoder.decode(b"\x40" + huffman_field(code)[1:]) == (((b"name", letter * size),) if fits else None)
    with pytest.raises(ProtocolError, match="not in the table"):  # Such an entry empties the table.
        decoder.decode(indexed(NEWEST))


@pytest.mark.parametrize("seed", range(10))
def test_a_shape_is_malformed_exactly_if_its_headers_are(seed):
    random, encoder, decoder = Random(seed), hpack.Encoder(), HeaderDecoder()
    valid = {
        b":method": b"POST",
        b":scheme": b"http",
        b":path": b"/a",
        b":authority": b"a",
        b"te": b"trailers",
        b"id": b"1",
    }
    for _ in range(200):
        name, value = random.choice([*valid, b"id", b"Id"]), random.choice([b"", b"x", b"x\0", b"\r", b"x\ny"])
        headers = decoder.decode(encoder.encode([*(valid | {name: value}).items()]))
        assert defect_in_request(headers.shape) == defect_in_request(tuple(headers))


PLACES = st.sampled_from([2, 3, NEWEST, NEWEST + 1, NEWEST + 2]) | st.integers(1, 70)
TOKENS = st.sampled_from([b"a", b"b", b"some"])
PARTS = (
    PLACES.map(indexed)
    | st.builds(inserted, TOKENS, TOKENS)
    | st.builds(passing, TOKENS, TOKENS)
    | st.builds(lambda place, value: integer(place, 6, 0x40) + string(value), PLACES, TOKENS)
    | st.builds(lambda place, value: integer(place, 4, 0x10) + string(value), PLACES, TOKENS)
    | st.builds(lambda name, value: b"\x40\x01" + name[:1] + string(value), TOKENS, st.binary(max_size=60))
)
BLOCKS = st.builds(
    lambda sizes, parts: b"".join((*sizes, *parts)),
    st.lists(SIZES.map(resized), max_size=2) | st.just([]),
    st.lists(PARTS, max_size=4),
)
FILL = inserted(b"first", b"1") + inserted(b"second", b"2") + inserted(b"third", b"3")


@given(st.lists(BLOCKS | PARTS, min_size=1, max_size=5), st.data())
def test_a_repeated_block_is_decoded_with_the_current_table(pool: list[bytes], data: st.DataObject) -> None:
    check([FILL, *data.draw(st.lists(st.sampled_from(pool), max_size=20))])


@given(st.lists(st.binary(max_size=20), max_size=5))
def test_any_bytes_are_understood_or_refused_as_hpack_does(blocks: list[bytes]) -> None:
    check([FILL, *blocks])


A, B, C = (b"a", b"1"), (b"b", b"2"), (b"c", b"3")
PUT_A, PUT_B = inserted(*A), inserted(*B)
IT = indexed(NEWEST)


@pytest.mark.parametrize(
    ("blocks", "last"),
    [
        # What is inserted moves all the others, wherever in a block it is.
        ([PUT_A, IT, PUT_B, IT], (B,)),
        ([PUT_A, IT, IT + PUT_B, IT], (B,)),
        ([PUT_A, IT, passing(*C) + PUT_B, IT], (B,)),
        ([PUT_A, IT, IT + passing(*C) + PUT_B, IT], (B,)),
        ([PUT_A, IT, PUT_B + passing(*C), IT], (B,)),
        ([PUT_A, IT, IT + integer(NEWEST, 6, 0x40) + string(b"9"), IT], ((b"a", b"9"),)),
        ([PUT_A, IT + PUT_B, IT + PUT_B], (B, B)),
        ([PUT_A, IT + indexed(2), PUT_B, IT + indexed(2)], (B, (b":method", b"GET"))),
        ([PUT_A, IT + passing(*C), PUT_B, IT + passing(*C)], (B, C)),
        # What is not leaves them where they are.
        ([PUT_A, IT, IT + passing(*C), IT], (A,)),
        ([PUT_A, IT, b"\x10" + passing(*C)[1:], IT], (A,)),
        # A table that shrinks drops what does not fit, and does not have it back.
        ([PUT_A, IT, resized(0), IT], COMPRESSION_ERROR),
        ([PUT_A, IT, resized(0) + resized(TABLE), IT], COMPRESSION_ERROR),
        ([PUT_A, IT, resized(0) + resized(TABLE) + PUT_B, IT], (B,)),
        ([PUT_A, IT, resized(0) + passing(*C), IT], COMPRESSION_ERROR),
        ([PUT_A, IT, resized(0) + indexed(2), IT], COMPRESSION_ERROR),
        ([PUT_A + PUT_B, IT, resized(40), IT, indexed(NEWEST + 1)], COMPRESSION_ERROR),
        ([PUT_A, IT, inserted(b"large", bytes(TABLE)), IT], COMPRESSION_ERROR),
    ],
)
def test_remembered_blocks_are_dropped_when_the_table_changes(blocks: list[bytes], last: Headers | int) -> None:
    assert check(blocks)[-1] == last
    assert len(check(blocks)) == len(blocks)


@pytest.mark.parametrize("table", [resized(0), resized(TABLE)])
@pytest.mark.parametrize(
    "before", [indexed(2), indexed(2) * 3, indexed(2) * 40, passing(*C), indexed(2) + PUT_A], ids=len
)
def test_a_table_is_not_resized_in_the_middle_of_a_block(before: bytes, table: bytes) -> None:
    assert check([before + table]) == [COMPRESSION_ERROR]
    assert check([before, table + before, before + table])[2:] == [COMPRESSION_ERROR]


def test_a_table_that_is_to_be_larger_than_allowed_is_refused() -> None:
    assert check([resized(TABLE)]) == [()]
    assert check([resized(TABLE + 1)]) == [COMPRESSION_ERROR]


@pytest.mark.parametrize("name", [b"a", b"a" * 126, b"a" * 127, b"a" * 128])
def test_many_known_blocks_are_still_right(name: bytes) -> None:
    places = [indexed(place) for place in range(1, NEWEST)]
    blocks = [PUT_A, *(one + other for one in places[:20] for other in places[:20]), PUT_B, IT]
    assert check([*blocks, inserted(name, b""), *blocks])[-1] == (B,)


def test_headers_that_are_small_but_name_large_ones_are_refused() -> None:
    large = inserted(b"name", bytes(TABLE - 32 - 4))
    fits, most = MAX_HEADERS // TABLE, MAX_DECODED // TABLE
    assert None not in check([large, IT * fits, IT * fits])
    assert check([large, IT * (fits + 1), IT * most, IT])[1:] == [None, None, ((b"name", bytes(TABLE - 32 - 4)),)]
    for count in (most + 1, most + 20, 16_000):
        assert check([large, IT * count])[1:] == [ENHANCE_YOUR_CALM]


@pytest.mark.parametrize(("most", "beyond"), [(MAX_HEADERS, None), (MAX_DECODED, ENHANCE_YOUR_CALM)])
def test_headers_that_are_large_are_refused(most: int, beyond: int | None) -> None:
    fits = check([passing(b"name", bytes(most - 32 - 4)), indexed(2)])
    assert fits[1] == ((b":method", b"GET"),)
    assert (fits[0] is None) == (most > MAX_HEADERS)
    assert check([passing(b"name", bytes(most - 32 - 3))]) == [beyond]
    assert check([passing(b"", b"") * (most // 32 + 1)]) == [beyond]


@pytest.mark.parametrize(
    "block", [b"\xff" + b"\x80" * 60_000, b"\0\xff" + b"\xff" * 60_000, b"\0\1a\xff" + b"x" * 9], ids=len
)
def test_the_complaint_about_a_block_is_shorter_than_the_block(block: bytes) -> None:
    with pytest.raises(ProtocolError, match="malformed headers") as error:
        HeaderDecoder().decode(block)
    assert error.value.code == COMPRESSION_ERROR
    assert len(str(error.value)) < 200


def test_a_block_of_one_that_took_another_ones_place_is_not_mistaken_for_it() -> None:
    """In a table with room for one header, each new header has the same index, and perhaps the same block."""
    encoder, decoder = hpack.Encoder(), HeaderDecoder()
    encoder.header_table_size = 40
    for number in range(300):
        value = b"%03d" % number
        assert decoder.decode(encoder.encode([(b"name", value)])) == ((b"name", value),)
        assert decoder.decode(b"\xbe") == ((b"name", value),)


def test_what_is_remembered_is_bounded() -> None:
    decoder = HeaderDecoder()
    decoder.decode(encode_literally(((b"long", b"x" * 1000),)))
    for number in range(1000):
        decoder.decode(encode_literally(((b"grpc-message", b"%d" % number),)))
    assert len(decoder._remembered) == 128
    assert max(map(len, decoder._remembered)) < 512


# -- encoding ---------------------------------------------------------------------------------------------------------


LENGTHS = [0, 1, 126, 127, 128, 254, 255, 256, 127 + 127, 127 + 128, 127 + 129, 127 + 16_383, 127 + 16_384]


@pytest.mark.parametrize("length", LENGTHS)
def test_literal_headers_of_any_length_are_understood(length: int) -> None:
    for headers in (((b"n" * length, b"value"),), ((b"name", b"v" * length), A)):
        assert tuple(hpack.Decoder().decode(encode_literally(headers), raw=True)) == headers


@given(LISTS)
def test_literal_headers_need_no_table_and_leave_it_alone(headers: Headers) -> None:
    decoder = hpack.Decoder()
    decoder.decode(PUT_A)
    for _ in range(2):
        assert tuple(decoder.decode(encode_literally(headers), raw=True)) == headers
    assert tuple(decoder.decode(IT, raw=True)) == (A,)


def test_status_200_is_encoded_as_one_byte() -> None:
    assert encode_literally(((b":status", b"200"),)) == b"\x88"
    assert tuple(hpack.Decoder().decode(encode_literally(((b":status", b"404"), A)), raw=True)) == (
        (b":status", b"404"),
        A,
    )
