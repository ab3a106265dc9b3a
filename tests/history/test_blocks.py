"""A torn or corrupt segment yields its intact start, and nothing else."""

from pyraft_lite.core.entry import Entry, EntryType
from pyraft_lite.history.blocks import encode_block, read_blocks

RECORDS = [(Entry(index, 2, EntryType.COMMAND, b"call", b"", index), b"response") for index in range(5, 9)]
FIRST, SECOND = (encode_block(*zip(*part, strict=True)) for part in (RECORDS[:2], RECORDS[2:]))


def read(segment):
    return [record for block in read_blocks(segment, 5) for record in block.decode()]


def test_any_cut_or_flipped_byte_loses_only_its_block_and_the_later_ones():
    segment = FIRST + SECOND
    assert read(segment) == RECORDS
    for at in range(len(segment)):
        flipped = segment[:at] + bytes([segment[at] ^ 1]) + segment[at + 1 :]
        assert read(segment[:at]) == read(flipped) == (RECORDS[:2] if at >= len(FIRST) else [])


def test_a_block_at_the_wrong_place_is_not_read():
    assert (read(SECOND), read(FIRST + FIRST)) == ([], RECORDS[:2])
