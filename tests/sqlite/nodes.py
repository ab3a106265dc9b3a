"""Real nodes with a SqliteFSM, in this process."""

import asyncio
import sqlite3
from contextlib import AsyncExitStack, closing
from dataclasses import replace

from pyraft_lite import Config, Node, NodeOptions, Settings, State
from pyraft_lite.admin.entrance import Target
from pyraft_lite.admin.status_table import ask_all
from pyraft_lite.testing.processes import begin_cluster, free_ports
from tests.parity.servers import NAME, Stub, register
from tests.sqlite.stores import Scripts, script
from tests.support.timing import WAIT_TIMEOUT, until


class Cluster:
    """The method Call submits its text, or awaits ``method(store, context)`` if that is set."""

    def __init__(self, directory):
        self.directory = directory
        self.config = {}
        self.timeout = 2
        self.new_store = Scripts
        self.method = self.interceptors = None
        self.addresses = dict(zip("abc", (f"127.0.0.1:{port}" for port in free_ports(3)), strict=True))
        self.nodes, self.stores, self._exits = {}, {}, {}

    def options(self, name, **changes):
        settings = Settings(heartbeat_timeout=self.timeout, election_timeout=self.timeout, trailing_logs=0)
        config = Config(local_id=name, local_address=self.addresses[name], settings=settings, **self.config)
        options = NodeOptions(raft=config, directory=self.directory / name, listen=config.local_address)
        changes.setdefault("bootstrap", name == "a" and not changes)
        return replace(options, owns_process=False, **changes)

    async def start(self, name, *migrations, **changes):
        store = self.stores[name] = self.new_store(*migrations)

        store.versions_in_calls = set()

        class Servicer:
            async def Call(_, request, context):
                store.versions_in_calls.add(store.version)
                if self.method is not None:
                    await self.method(store, context)
                else:
                    request.value = (await store.submit(script(request.value))).decode()
                return request

        options = self.options(name, **changes)
        # Skips the wait before a bootstrap. A node with a version would take the prepared log for a deploy.
        if options.bootstrap and not (options.restore or options.version) and not any(options.directory.glob("*")):
            begin_cluster(options.directory, name, self.addresses[name])
            options = replace(options, bootstrap=False)
        self._exits[name] = stack = AsyncExitStack()
        node = self.nodes[name] = await stack.enter_async_context(Node(options, store))
        node.add_service(NAME, Servicer(), register, forward=Stub, interceptors=self.interceptors)
        running = asyncio.create_task(node.run())
        stack.push_async_callback(asyncio.wait_for, running, None)
        stack.callback(node.stop)
        await node.is_serving.wait()
        return store

    async def form(self, names, *migrations, **changes):
        await self.start("a", *migrations, **changes)
        await self.leader()
        for name in names[1:]:
            await self.start(name, *migrations)
            await self.nodes["a"].raft.add_voter(name, self.addresses[name])
        return self.stores["a"]

    async def stop(self, name):
        del self.nodes[name]
        await self._exits.pop(name).aclose()

    async def restart(self, name, *migrations):
        await self.stop(name)
        return await self.start(name, *migrations)

    def edit(self, name, sql):
        """Damages a replica, as an outside program would."""
        with closing(sqlite3.connect(self.directory / name / "disk-fsm/state.db", timeout=WAIT_TIMEOUT)) as db, db:
            db.execute(sql).fetchall()

    async def leader(self):
        def leaders():
            return [name for name, node in self.nodes.items() if node.raft.state is State.LEADER]

        await until(leaders)
        return leaders()[0]

    async def keep_queueing_barriers(self, name, group):
        """Starts a barrier in each turn of the event loop, but stays below the node's limit on a slow machine."""
        slots = asyncio.Semaphore(3000)
        while True:
            await slots.acquire()
            group.create_task(self.nodes[name].raft.barrier()).add_done_callback(lambda _: slots.release())
            await asyncio.sleep(0)

    async def wait_for_verdict(self, text):
        async with asyncio.timeout(WAIT_TIMEOUT):
            while True:
                status = await ask_all(Target(",".join(self.addresses[x] for x in self.nodes), None, 10))
                if text in status.verdict:
                    return status
                await asyncio.sleep(0.05)
