"""Messages on the wire."""

import gzip
import itertools
import tracemalloc
import zlib
from collections.abc import Callable

import grpc
import pytest
from hypothesis import given
from hypothesis import strategies as st

from grpc_lite.messages import (
    MAX_MESSAGE_BYTES,
    MessageReader,
    decompress,
    frame,
)
from grpc_lite.status import CallError
from tests.grpc_lite.h2_client import compressed_frame
from tests.support.isolation import in_quiet_process
from tests.support.sizes import size

MESSAGES = st.lists(st.tuples(st.binary(max_size=60), st.booleans()), max_size=8)


def read_all(chunks: list[bytes]) -> list[bytes]:
    """All messages in the chunks, each taken as soon as it is complete."""
    reader = MessageReader(b"gzip")
    messages = []
    for chunk in chunks:
        reader.put(chunk)
        while (message := reader.next()) is not None:
            messages.append(message)
    assert reader.is_empty
    return messages


def test_a_message_follows_a_flag_and_its_length() -> None:
    assert frame(b"abc") == b"\0\0\0\0\3abc"


@given(MESSAGES, st.lists(st.integers(0, 500)))
def test_messages_arrive_however_their_bytes_are_split(messages: list[tuple[bytes, bool]], cuts: list[int]) -> None:
    framed = [compressed_frame(gzip.compress(each)) if compressed else frame(each) for each, compressed in messages]
    stream = b"".join(framed)
    places = sorted(
        {0, len(stream), *(cut for cut in cuts if cut < len(stream)), *itertools.accumulate(map(len, framed))}
    )
    for chunks in ([stream[a:b] for a, b in itertools.pairwise(places)], framed, [stream]):
        assert read_all(chunks) == [each for each, _ in messages]


@given(st.lists(st.binary(max_size=20)))
def test_any_bytes_are_messages_or_an_error(chunks: list[bytes]) -> None:
    reader = MessageReader()
    taken = b""
    try:
        for chunk in chunks:
            reader.put(chunk)
            while (message := reader.next()) is not None:
                taken += frame(message)
                assert reader.last_size == len(frame(message))
    except CallError as error:
        assert error.code() in (grpc.StatusCode.INTERNAL, grpc.StatusCode.RESOURCE_EXHAUSTED)  # noqa: PT017
    assert b"".join(chunks).startswith(taken)


@in_quiet_process
def test_a_message_that_arrives_byte_by_byte_uses_little_more_memory_than_its_size() -> None:
    reader = MessageReader()
    whole = frame(bytes(range(256)) * size(40, 200))
    tracemalloc.start()
    try:
        for at in range(len(whole)):
            reader.put(whole[at : at + 1])
            if at + 1 < len(whole):
                assert reader.next() is None
        used, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert used < 1.5 * len(whole)
    assert reader.next() == whole[5:]
    assert reader.is_empty


@pytest.mark.parametrize("cut", [3, 5, 8])
def test_a_reader_is_not_empty_until_the_message_is_taken(cut: int) -> None:
    reader = MessageReader()
    assert reader.is_empty
    whole = frame(b"abc")
    reader.put(whole[:cut])
    assert not reader.is_empty
    if cut < len(whole):
        assert reader.next() is None
        assert not reader.is_empty
        reader.put(whole[cut:])
    assert reader.next() == b"abc"
    assert reader.is_empty


def test_a_message_over_the_limit_is_refused_by_its_length_alone() -> None:
    reader = MessageReader()
    for whole in (bytes(MAX_MESSAGE_BYTES), bytes(MAX_MESSAGE_BYTES + 1)):
        reader.put(frame(whole))
        if len(whole) == MAX_MESSAGE_BYTES:
            assert reader.next() == whole
    with pytest.raises(CallError, match=f"{MAX_MESSAGE_BYTES + 1} vs") as refused:
        reader.next()
    assert refused.value.code() is grpc.StatusCode.RESOURCE_EXHAUSTED


@pytest.mark.parametrize(("encoding", "compress"), [(b"gzip", gzip.compress), (b"deflate", zlib.compress)])
def test_compression_is_undone(encoding: bytes, compress: Callable[[bytes], bytes]) -> None:
    assert decompress(compress(b"message"), encoding) == b"message"


def test_an_empty_message_may_be_compressed_to_nothing() -> None:
    assert read_all([compressed_frame(b""), frame(b"next")]) == [b"", b"next"]


@given(st.binary(max_size=100), st.sampled_from([b"gzip", b"deflate", b"identity"]))
def test_a_message_that_is_not_compressed_as_stated_is_an_error(payload: bytes, encoding: bytes) -> None:
    with pytest.raises(CallError) as refused:
        decompress(payload, encoding)
    assert refused.value.code() is grpc.StatusCode.INTERNAL


def test_a_message_may_decompress_to_the_limit_and_no_further() -> None:
    assert decompress(gzip.compress(bytes(MAX_MESSAGE_BYTES)), b"gzip") == bytes(MAX_MESSAGE_BYTES)
    with pytest.raises(CallError) as refused:
        decompress(gzip.compress(bytes(MAX_MESSAGE_BYTES + 1)), b"gzip")
    assert refused.value.code() is grpc.StatusCode.RESOURCE_EXHAUSTED
