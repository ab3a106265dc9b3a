"""Recorded messages of a Go leader are decoded correctly, and encoded to the same bytes."""

import re
from pathlib import Path
from typing import Any

import pytest
from google.protobuf.message import DecodeError, Message

from pyraft_lite.pb.private import raft_transport_pb2 as pb
from pyraft_lite.transport import codec

VECTORS = Path(__file__).parent.parent / "data" / "wire-vectors.txt"

KINDS: dict[str, type[Message]] = {
    "AppendEntries": pb.AppendEntriesRequest,
    "RequestVote": pb.RequestVoteRequest,
    "RequestPreVote": pb.RequestPreVoteRequest,
    "TimeoutNow": pb.TimeoutNowRequest,
    "InstallSnapshot-msg": pb.InstallSnapshotRequest,
}


def recorded() -> list[Any]:
    found = re.findall(r"^## (\S+) #\d+ len=(\d+)\n.*\nhex=([0-9a-f]+)$", VECTORS.read_text(), re.MULTILINE)
    return [
        pytest.param(name, int(length), bytes.fromhex(digits[: len(digits) // 2 * 2]), id=f"{at}-{name}")
        for at, (name, length, digits) in enumerate(found)
    ]


def whole_fields(kind: type[Message], data: bytes) -> bytes:
    """The longest prefix of ``data`` that ends with a field."""
    for end in range(len(data), 0, -1):
        try:
            kind.FromString(data[:end])
        except DecodeError:
            continue
        return data[:end]
    raise AssertionError("no field is whole")


@pytest.mark.parametrize(("name", "length", "data"), recorded())
def test_we_encode_messages_like_a_go_leader(name: str, length: int, data: bytes) -> None:
    kind = KINDS[re.sub(r"^(AppendEntries).*", r"\1", name)]
    if len(data) < length:  # The recording cuts long messages off.
        data = whole_fields(kind, data)
    message: Any = kind.FromString(data)
    if message.ByteSize() and not message.HasField("rpc_header"):
        assert message == pb.InstallSnapshotRequest(data=message.data)
        return
    assert codec.encode(codec.decode(message)).SerializeToString() == data


def test_the_recording_holds_every_kind_of_request() -> None:
    names = {param.values[0] for param in recorded()}
    assert {re.sub(r"^(AppendEntries).*", r"\1", name) for name in names} == set(KINDS)
