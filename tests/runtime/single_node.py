"""A real node that leads its own cluster, with any state machine."""

import asyncio
from contextlib import asynccontextmanager

from pyraft_lite.core.configuration import Configuration, Server
from pyraft_lite.runtime import Config, Raft, State, bootstrap_cluster
from pyraft_lite.storage import FileSnapshotStore, JournaledStore
from pyraft_lite.transport.grpc_transport import GrpcTransport
from tests.support.timing import until


@asynccontextmanager
async def single_node(directory, fsm, **config):
    """Yields the leader once it has replayed its log. It opens no socket."""
    me = Server("a", "127.0.0.1:1")
    store, snapshots = JournaledStore(directory, me.id), FileSnapshotStore(directory)
    try:
        if not store.last_index():
            bootstrap_cluster(store, snapshots, Configuration((me,)))
        raft = Raft(Config(local_id=me.id, local_address=me.address, **config), fsm, store, snapshots, GrpcTransport())
        elected = asyncio.Event()
        raft.observe(lambda change: change.state is State.LEADER and elected.set())
        await raft.start()
        try:
            raft.internal.announce_serving()
            await elected.wait()
            await until(lambda: raft.configuration.cluster_id)  # The last entry that a leader logs by itself.
            await raft.barrier()
            yield raft
        finally:
            await raft.shutdown()
    finally:
        store.close()
