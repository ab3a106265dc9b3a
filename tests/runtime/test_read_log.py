"""``Raft.read_log`` on a log whose entries are partly on disk, and partly cached."""

from raftexample.application import WordTracker
from tests.runtime.single_node import single_node


async def test_read_log_returns_all_entries_that_fit(tmp_path):
    for _ in range(2):
        async with single_node(tmp_path, WordTracker()) as raft:
            for length in (1, 500, 1):
                await raft.apply(b"x" * length)
            last = raft.commit_index
            entries = raft.read_log(0, last + 1, 2**30)
            assert [each.index for each in entries] == list(range(1, last + 1))
            for count in range(1, last + 1):
                size = sum(each.size for each in entries[:count])
                assert raft.read_log(1, last, size) == entries[:count]
                assert raft.read_log(1, last, size - 1) == entries[: max(count - 1, 1)]
