"""A base of the history is durable before it gets its name."""

import errno
import os

from pyraft_lite.history import store
from pyraft_lite.history.layout import SNAPSHOT_FILES
from pyraft_lite.storage.files import sync_file


def test_without_hard_links_the_copies_of_a_base_are_synced(tmp_path, monkeypatch):
    def refuse(source, target):
        raise OSError(errno.EPERM, "no hard links")

    def sync(descriptor):
        assert not base.exists()
        synced.append(os.fstat(descriptor).st_ino)
        sync_file(descriptor)

    for name in SNAPSHOT_FILES:
        (tmp_path / name).write_bytes(b"state")
    history = store.HistoryStore(tmp_path / "history", "disk", 100)
    base, synced = history.path / "2-100-100000", []
    monkeypatch.setattr(os, "link", refuse)
    monkeypatch.setattr(store, "sync_file", sync)
    history.add_base(base.name, tmp_path, "test")
    assert synced == [(base / name).stat().st_ino for name in SNAPSHOT_FILES]
