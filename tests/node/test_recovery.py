"""Recovery from peers.json at the start of a node."""

import json
import os
from pathlib import Path

import pytest

from pyraft_lite.core.configuration import Configuration, Server
from pyraft_lite.node.options import NodeOptions
from pyraft_lite.node.start import recover
from pyraft_lite.runtime import Config, bootstrap_cluster
from pyraft_lite.storage import FileSnapshotStore, JournaledStore
from tests.support.platforms import needs_proc


@needs_proc
async def test_the_removal_of_peers_json_is_durable(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    options = NodeOptions(raft=Config(local_id="nodeA", local_address="a:1"), listen="127.0.0.1:1", directory=tmp_path)
    store, snapshots = JournaledStore(options.directory, "nodeA"), FileSnapshotStore(options.directory)
    bootstrap_cluster(store, snapshots, Configuration((Server("nodeA", "a:1"),)))
    peers_json = options.directory / "peers.json"
    peers_json.write_text(json.dumps([{"id": "nodeA", "address": "a:1"}]))
    synced: list[tuple[Path, bool]] = []
    fsync = os.fsync

    def noted(descriptor: int) -> None:
        synced.append((Path(f"/proc/self/fd/{descriptor}").readlink(), peers_json.exists()))
        fsync(descriptor)

    monkeypatch.setattr(os, "fsync", noted)
    recover(options, store, snapshots)
    assert synced[-1] == (options.directory, False)
    store.close()
