"""Commands void the trial of a migration, but barriers do not."""

import asyncio

from pyraft_lite.sqlite.cluster.migrator import Migrator
from tests.sqlite.stores import FAMILY, script
from tests.support.timing import until

UNIQUE = "CREATE UNIQUE INDEX only_child ON child (parent)"


async def test_barriers_do_not_starve_a_migration(cluster, monkeypatch):
    async def commit_among_barriers(upgrades, number):
        queueing = barriers.create_task(cluster.keep_queueing_barriers("a", barriers))
        try:
            return await commit(upgrades, number)
        finally:
            queueing.cancel()

    commit = Migrator._commit
    monkeypatch.setattr(Migrator, "_commit", commit_among_barriers)
    async with asyncio.TaskGroup() as barriers:
        store = await cluster.form("a", FAMILY, UNIQUE)
        await until(lambda: store.version == 2)
    assert await store.submit(script("SELECT 1")) == b"[[(1,)]]"


async def test_command_that_is_only_proposed_voids_the_trial(cluster, monkeypatch):
    async def ask_and_bypass(upgrades, number):
        answers.append(await ask(upgrades, number))
        if len(answers) == 2:  # The last step before the leader proposes the migration.
            twins = script("INSERT INTO parent (id) VALUES (1)", "INSERT INTO child (parent) VALUES (1), (1)")
            cluster.nodes["a"].raft.propose(twins, lambda _: None)
        return answers[-1]

    ask, answers = Migrator._ask_who_has, []
    monkeypatch.setattr(Migrator, "_ask_who_has", ask_and_bypass)
    store = await cluster.form("a", FAMILY, UNIQUE)
    await cluster.wait_for_verdict("migration 2 has failed with IntegrityError")
    assert store.version == 1
