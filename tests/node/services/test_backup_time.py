"""A node records the time of a backup only after it has sent the last part."""

from contextlib import aclosing
from functools import partial
from types import SimpleNamespace

from pyraft_lite.node.services.backup import BackupService
from pyraft_lite.pb.private.raft_backup_pb2 import BackupRequest
from pyraft_lite.runtime.internals import Internals
from pyraft_lite.storage import FileSnapshotStore
from tests.storage.test_snapshot_durability import begin


async def test_an_interrupted_backup_does_not_count(tmp_path):
    snapshots, raft = FileSnapshotStore(tmp_path), SimpleNamespace(internal=SimpleNamespace(backup_time=0))
    raft.internal.note_backup = partial(Internals.note_backup, raft.internal)
    sink = begin(snapshots)
    sink.write(b"state")
    sink.close()
    service = BackupService(raft, snapshots)
    async with aclosing(service.Read(BackupRequest(), None)) as parts:
        await anext(parts)
        await anext(parts)
    assert raft.internal.backup_time == 0
    async for _ in service.Read(BackupRequest(), None):
        assert raft.internal.backup_time == 0
    assert raft.internal.backup_time > 0
