"""A replay to any position gives the state that was live there."""

import asyncio
from random import Random

import pytest

from pyraft_lite.history import retention
from tests.sqlite.stores import FAMILY, Scripts, run
from tests.support.sizes import size
from tests.support.timing import until

SCHEMA = f"""{FAMILY}
    CREATE TABLE steps (id INTEGER PRIMARY KEY AUTOINCREMENT, version, value);
    CREATE VIRTUAL TABLE search USING fts5 (name);
    CREATE TRIGGER added AFTER INSERT ON parent BEGIN INSERT INTO search (rowid, name) VALUES (new.id, new.name); END;
    CREATE TRIGGER gone AFTER DELETE ON parent BEGIN DELETE FROM search WHERE rowid = old.id; END;
"""
STEP = "INSERT INTO steps (version, value) VALUES (?, ?)"
CHANGES = (
    *["INSERT OR IGNORE INTO parent (name) VALUES ('word ' || ?)"] * 3,
    "INSERT INTO child (parent) SELECT id FROM parent WHERE id % 2 = ? % 2 ORDER BY id",
    "DELETE FROM parent WHERE id % 3 = ? % 3",
    "UPDATE steps SET value = value / 3 WHERE id % 4 = ? % 4",
)
ACTIONS = ("batch", "command") * 3 + ("snapshot", "snapshot", "migration", "crash")


class Versioned(Scripts):
    def execute(self, db, entry):
        db.execute(STEP, (self.version, entry.index))


def state_of(db):
    sources = "parent", "child", "steps", "search ('word')"
    return [run(db, f"SELECT rowid, * FROM {each} ORDER BY rowid") for each in sources]


def change(db, seed):
    random = Random(seed)
    db.execute(STEP, (None, seed))
    for sql in random.choices(CHANGES, k=3):
        db.execute(sql, (random.randrange(100),))
    return state_of(db)


@pytest.mark.parametrize("seed", range(size(2, 40)))
async def test_replays_equal_the_live_states(site, cluster, monkeypatch, seed):
    if seed % 2:  # Each snapshot becomes a base.
        monkeypatch.setattr(retention, "admits_database_base", lambda *_: True)
        monkeypatch.setattr(retention, "is_base_due", lambda *_: True)
    random, migrations, actions = Random(seed), [SCHEMA], ACTIONS * size(1, 4)
    after_entry, after_transaction = {}, {}
    cluster.new_store = Versioned
    await site.start(*migrations)
    for action in ("command", *random.sample(actions, len(actions)), "command"):
        if action == "batch":
            seeds = [random.random() for _ in range(random.randint(2, 5))]
            states = await asyncio.gather(*(site.store.transaction(change, each) for each in seeds))
            after_transaction.update(zip(seeds, states, strict=True))
        elif action == "command":
            await site.store.submit(b"step")
        elif action == "snapshot":
            await site.snapshot()
        elif action == "migration":
            migrations.append(f"ALTER TABLE steps ADD c{len(migrations)}; UPDATE steps SET c{len(migrations)} = id")
            await cluster.stop("a")
            await site.start(*migrations)
            await until(lambda: site.store.version == len(migrations))
        else:
            await site.crash()
            await site.start(*migrations)
        index = await site.node.raft.barrier()
        after_entry[index] = await site.store.read(state_of)
    await site.export()
    await cluster.stop("a")

    at_position = {x["position"]: after_transaction.pop(x["parameters"][1]) for x in site.log() if x["sql"] == STEP}
    assert not after_transaction
    assert any(each.endswith(":2") for each in at_position), "no entry is shared"
    for live in (after_entry, at_position):
        for moment in random.sample([*live], size(6, 24)):
            assert site.replay(f"--until={moment}", f"--store={__name__}:Versioned", read=state_of) == live[moment]
