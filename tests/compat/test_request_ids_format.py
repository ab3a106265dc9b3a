"""Snapshots of ``Deduplicated`` state machines have these bytes. Never change or remove a case."""

from io import BytesIO
from types import SimpleNamespace

import pytest
from google.protobuf.duration_pb2 import Duration

from pyraft_lite import ResultNotStoredError
from pyraft_lite.runtime.machine.ids.header import persist_without_ids, without_ids
from tests.runtime.test_deduplicated import apply, restored, stored

FORMAT_1 = b"".join(
    [
        b"\x00pyraft-lite request ids\x00\x01",
        bytes.fromhex("000665172fbf8e00"),  # The clock is at minute 2.
        bytes.fromhex("000665165204dc00"),  # The log's time is at minute -60.
        bytes.fromhex("00000004 0000000a") + b"none" + bytes.fromhex("0006651728988000"),  # At minute 0.
        b"\x00\xc0",
        bytes.fromhex("00000005 00000012") + b"tuple" + bytes.fromhex("000665172c2c0700"),  # At minute 1.
        b"\x00\xc7\x06\x01\x92\x01\xa3n\xc3\xa9",
        bytes.fromhex("00000007 0000002a") + b"message" + bytes.fromhex("000665172fbf8e00"),  # At minute 2.
        b"\x00\xc7\x1e\x02\x92\xb8google.protobuf.Duration\xc4\x02\x08\x03",
        bytes.fromhex("00000004 00000013") + b"lost" + bytes.fromhex("000665172fbf8e00"),  # At minute 2.
        b"\x01\xa9no reason",
        bytes(8),
        b"4",  # The snapshot of the counter.
    ]
)

RESULTS = {b"none": None, b"tuple": (1, "né"), b"message": Duration(seconds=3)}


def test_format_1_restores_the_state_and_the_results():
    fsm = restored(FORMAT_1)
    assert {request_id: apply(fsm, request_id, minutes=2) for request_id in RESULTS} == RESULTS
    lost = apply(fsm, b"lost", minutes=2)
    assert type(lost) is ResultNotStoredError
    assert str(lost).endswith("its result is lost: no reason")
    assert fsm.fsm.count == 4


@pytest.mark.parametrize(("minutes", "result"), [(9.999, None), (10, 5), (-52.001, None), (-52, 5)])
def test_format_1_restores_the_age_of_an_id(minutes, result):
    """The id is two minutes old, whether the log's time returns to the clock or stays behind it."""
    assert apply(restored(FORMAT_1), b"none", minutes) == result


def test_format_1_is_written_as_it_was_read():
    """In a rolling upgrade, the previous release restores the snapshots of this one."""
    assert stored(restored(FORMAT_1).snapshot()) == FORMAT_1


def test_an_empty_header_precedes_a_snapshot_that_imitates_one():
    imitation = b"\x00pyraft-lite request ids\x00x"
    escaped = b"\x00pyraft-lite request ids\x00\x01" + bytes(24) + imitation
    file = BytesIO()
    persist_without_ids(SimpleNamespace(persist=lambda sink: sink.write(imitation)), file.write)
    assert file.getvalue() == escaped
    assert without_ids(BytesIO(escaped), "the snapshot").read() == imitation
