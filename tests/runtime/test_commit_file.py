"""The commit file names only committed entries, even while the store still has those that they replace."""

import asyncio
import random

import pytest

from pyraft_lite.core.entry import Position
from pyraft_lite.core.messages import AppendEntriesRequest
from pyraft_lite.runtime.effects import writer
from pyraft_lite.storage.commit_file import CommitFile
from pyraft_lite.testing.processes import free_ports
from tests.core.driver import commands, log_of, members, peer
from tests.runtime.raft_cluster import QUICK, Member, WatchedStore
from tests.support.sizes import size
from tests.support.timing import until


@pytest.mark.parametrize("seed", range(size(3, 50)))
async def test_leaders_replace_entries_while_the_disk_is_busy(tmp_path, monkeypatch, seed):
    monkeypatch.setattr(writer, "NOTE_INTERVAL", 0)
    chance, log, commit, noted = random.Random(seed), log_of(members("BC", "A")), 1, []
    node = Member("A", f"127.0.0.1:{free_ports(1)[0]}", tmp_path, QUICK, make_store=WatchedStore)
    await node.start()
    store, write = node.store, node.store.commit_file.write

    def note(position):
        write(position)
        noted.append(store.commit_file.read())

    monkeypatch.setattr(store.commit_file, "write", note)
    for first_term in range(2, 22, 2):
        store.gate.clear()
        store.entered.clear()
        answers = asyncio.Queue()
        for term in (first_term, first_term + 1):
            kept = chance.randint(commit, len(log))
            log = (*log[:kept], *commands(kept + 1, *[term] * chance.randint(1, 9)))
            commit = chance.randint(commit, len(log))
            node.raft.internal.handle(AppendEntriesRequest(term, peer("B"), 0, 0, log, commit), answers.put_nowait)
            await until(store.entered.is_set)
        store.gate.set()
        assert [(await answers.get()).success for _ in range(2)] == [True, True]
    await node.stop()
    assert noted[-1].index == commit
    assert [each for each in noted if log[each.index - 1].term != each.term] == []


def test_a_torn_file_or_that_of_a_different_disk_names_no_entry(tmp_path):
    CommitFile(tmp_path, "disk").write(Position(7, 2))
    assert [CommitFile(tmp_path, disk).read() for disk in ("disk", "other")] == [Position(7, 2), Position()]
    data = (tmp_path / "commit").read_bytes()
    (tmp_path / "commit").write_bytes(b"\1" + data[1:])
    assert CommitFile(tmp_path, "disk").read() == Position()
