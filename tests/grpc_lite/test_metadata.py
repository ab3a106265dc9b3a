"""Timeouts, statuses and metadata on the wire."""

import math
import urllib.parse
from typing import Any

import grpc
import pytest
from hypothesis import given
from hypothesis import strategies as st

from grpc_lite.http2.headers import HeaderDecoder, encode_literally
from grpc_lite.metadata import (
    EncodedMetadata,
    encode_metadata,
    encode_timeout,
    parse_timeout,
)
from grpc_lite.server.request_headers import parse_headers
from grpc_lite.status import CallError, encode_status, percent_encode

ASCII = st.text(st.characters(min_codepoint=32, max_codepoint=126), max_size=30)
METADATA = st.lists(
    st.tuples(st.from_regex(r"x[a-z0-9_.-]{0,8}y", fullmatch=True), ASCII)
    | st.tuples(st.from_regex(r"x[a-z]{0,8}-bin", fullmatch=True), st.binary(max_size=30))
)


@pytest.mark.parametrize(
    ("value", "seconds"),
    [(b"1H", 3600), (b"2M", 120), (b"3S", 3), (b"4m", 0.004), (b"5u", 0.000005), (b"6n", 6e-9), (b"00000000S", 0)],
)
def test_a_timeout_is_a_number_and_a_unit(value: bytes, seconds: float) -> None:
    assert parse_timeout(value) == pytest.approx(seconds)


@pytest.mark.parametrize("value", [b"", b"S", b"1", b"1s", b"123456789S", b"-1S", b"1.0S", b"1S ", "१S".encode()])
def test_anything_else_is_no_timeout(value: bytes) -> None:
    with pytest.raises(CallError, match="invalid grpc-timeout"):
        parse_timeout(value)


@given(st.text(st.characters(exclude_categories=["Cs"])))
def test_a_message_is_printable_and_can_be_read_back(text: str) -> None:
    encoded = percent_encode(text)
    assert all(32 <= byte <= 126 for byte in encoded)
    assert urllib.parse.unquote_to_bytes(encoded).decode() == text


def test_a_lone_surrogate_does_not_keep_a_message_from_being_sent() -> None:
    assert percent_encode("a\ud800b") == b"a?b"


def test_a_status_has_a_message_only_if_there_is_one() -> None:
    assert encode_status(grpc.StatusCode.OK, "") == ((b"grpc-status", b"0"),)
    expected = ((b"grpc-status", b"5"), (b"grpc-message", b"no such %25"))
    assert encode_status(grpc.StatusCode.NOT_FOUND, "no such %") == expected


@pytest.mark.parametrize("text", ["a" * 2000, "é" * 2000, "错" * 2000, "a" * 500 + "\U0001f600" * 1000])
def test_long_details_are_cut_between_characters_so_that_clients_accept_them(text: str) -> None:
    _, (_, encoded) = encode_status(grpc.StatusCode.INTERNAL, text)
    assert 1000 <= len(encoded) <= 6000
    assert text.startswith(urllib.parse.unquote_to_bytes(encoded).decode())


def received(headers):
    request = (b":method", b"POST"), (b":path", b"/a"), (b"content-type", b"application/grpc"), (b"te", b"trailers")
    return parse_headers(HeaderDecoder().decode(encode_literally((*request, *headers))))


def decode_metadata(headers):
    return received(headers).metadata


@given(METADATA)
def test_relayed_metadata_is_unchanged_and_each_value_is_found(metadata):
    request = received(encode_metadata(metadata))
    relayed = EncodedMetadata(request.encoded_metadata())
    assert encode_metadata(relayed) == encode_metadata(metadata)
    as_bytes = tuple((name, value.encode() if isinstance(value, str) else value) for name, value in metadata)
    assert tuple(relayed) == () + relayed == relayed + () == as_bytes  # noqa: RUF005
    assert {name: request.metadata_value(name.encode()) for name, _ in metadata} == dict(metadata)


def test_reading_one_value_rejects_a_different_malformed_one():
    with pytest.raises(CallError, match="invalid metadata some-bin"):
        received([(b"some-bin", b"!")]).metadata_value(b"other")


@given(METADATA)
def test_metadata_comes_back(metadata: list[tuple[str, str | bytes]]) -> None:
    assert list(decode_metadata(encode_metadata(metadata))) == metadata


@pytest.mark.parametrize("value", [b"YQ", b"YQ==", b"YQ=", b" YQ== "])
def test_binary_metadata_may_be_padded_or_not(value: bytes) -> None:
    assert decode_metadata([(b"some-bin", value)]) == (("some-bin", b"a"),)


def test_binary_metadata_may_be_several_values_joined() -> None:
    expected = (("some-bin", b"a"), ("some-bin", b"b"), ("some-bin", b""))
    assert decode_metadata([(b"some-bin", b"YQ==,Yg,")]) == expected


def test_names_go_out_in_lower_case() -> None:
    assert encode_metadata((("Some-Name", "Value"),)) == ((b"some-name", b"Value"),)
    assert encode_metadata((("Some-Bin", b"\xff"),)) == ((b"some-bin", b"/w"),)


def test_headers_of_http2_and_grpc_are_no_metadata() -> None:
    own = [(b"host", b"x"), (b"grpc-timeout", b"1S"), (b"grpc-encoding", b"gzip"), (b"grpc-accept-encoding", b"x")]
    assert decode_metadata([*own, (b"user-agent", b"me")]) == (("user-agent", "me"),)


def test_headers_that_describe_another_message_are_not_sent() -> None:
    copied = [("Content-Type", "application/json"), ("TE", "gzip"), ("host", "a"), ("content-length", "5"), ("x", "y")]
    assert encode_metadata(copied) == ((b"x", b"y"),)


def test_binary_metadata_that_is_not_base64_is_refused_with_its_name() -> None:
    with pytest.raises(CallError, match="invalid metadata some-bin"):
        decode_metadata([(b"some-bin", b"!")])


@pytest.mark.parametrize("encoding", ["utf-8", "latin-1"])
def test_received_text_need_not_be_ascii(encoding: str) -> None:
    assert decode_metadata([(b"some", "é".encode(encoding))]) == (("some", "é"),)


def test_sent_text_must_be_ascii() -> None:
    with pytest.raises(ValueError, match="'some' is not ASCII: encode it, and end its name with -bin"):
        encode_metadata([("Some", "é")])


@pytest.mark.parametrize(
    ("name", "value", "defect"),
    [
        ("authorization", "Bearer token\n", "the value of b'authorization'; want .* no line breaks"),
        ("some", b"a\0b", "the value of b'some'"),
        ("some name", "x", "the name b'some name'; want letters, digits"),
        ("", "x", "the name b''"),
        (":path", "/", "b':path' is unknown"),
        ("Connection", "close", "the name b'connection'; want .* none that concern the connection"),
    ],
)
def test_metadata_that_http2_forbids_is_refused_before_it_is_sent(name: str, value: str | bytes, defect: str) -> None:
    with pytest.raises(ValueError, match=f"invalid metadata: {defect}"):
        encode_metadata([(name, value)])


@pytest.mark.parametrize("value", [None, 5])
def test_metadata_of_another_type_is_named(value: Any) -> None:
    with pytest.raises(TypeError, match=f"'some' is of type {type(value).__name__}: want str or bytes"):
        encode_metadata([("some", value)])


@pytest.mark.parametrize(
    ("seconds", "encoded"),
    [
        (1.0, b"1000m"),
        (59.987, b"60000m"),
        (61.0, b"61000m"),
        (99.1, b"100000m"),
        (86_400.0, b"87000000m"),
        (99_999.0, b"100000S"),
        (99_999_999.0, b"28000H"),
        (math.inf, b"84000000H"),
        (0.3, b"300m"),
        (0.1234, b"130m"),
        (0.0051234, b"6m"),
        (1e-9, b"1m"),
        (0.0, b"1m"),
        (-1.0, b"1m"),
    ],
)
def test_a_timeout_is_rounded_up_to_two_digits(seconds: float, encoded: bytes) -> None:
    assert encode_timeout(seconds) == encoded


@given(st.floats(1e-6, 3e11))
def test_a_timeout_is_never_less_and_hardly_more(seconds: float) -> None:
    assert seconds * (1 - 1e-9) <= parse_timeout(encode_timeout(seconds)) <= seconds * 1.1 + 1e-3
