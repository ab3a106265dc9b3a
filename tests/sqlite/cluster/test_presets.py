"""The context variables and ``decimal`` settings that reads and transactions take from ``configure``."""

import asyncio
import decimal
import io
import random
import threading
from contextvars import Context, ContextVar

import pytest

from pyraft_lite import KeyWatches
from pyraft_lite.sqlite import SqliteFSM
from pyraft_lite.sqlite.orm import OrmFSM
from pyraft_lite.sqlite.testing import LocalDatabase
from tests.node.scripted_raft import run as run_program
from tests.sqlite.stores import entries, opened, run, save, store_of
from tests.support.sizes import size
from tests.support.timing import WAIT_TIMEOUT

LOCALE = ContextVar("locale")
TENANT = ContextVar("tenant", default="nobody")

SCHEMA = "CREATE TABLE payments (amount TEXT); CREATE INDEX by_cents ON payments (cents(amount))"
CONFIGURED = "en", "nobody", "2.67"

CHOICES = {
    "prec": [28, 5, 40],
    "rounding": [decimal.ROUND_HALF_EVEN, decimal.ROUND_UP, decimal.ROUND_DOWN],
    "Emin": [-999999, -9, -99],
    "Emax": [999999, 9, 99],
    "capitals": [1, 0],
    "clamp": [0, 1],
    **{signal: [False, True] for signal in decimal.DefaultContext.traps},
}


def cents(text):
    return str(decimal.Decimal(text).quantize(decimal.Decimal("0.01")))


def configure(db):
    LOCALE.set("en")
    TENANT.set("system")
    decimal.getcontext().rounding = decimal.ROUND_HALF_UP
    db.create_function("cents", 1, cents, deterministic=True)


def observe(_=None):
    return LOCALE.get(None), TENANT.get(), cents("2.665")


def spoil(_):
    LOCALE.set("spoiled")
    decimal.getcontext().rounding = decimal.ROUND_DOWN


def new_store(base=SqliteFSM):
    return type("Store", (base,), {"migrations": [SCHEMA], "configure": staticmethod(configure)})()


def settings_of(context):
    return {name: getattr(context, name) if isinstance(name, str) else context.traps[name] for name in CHOICES}


def choose(settings, *, in_place):
    context = decimal.getcontext() if in_place else decimal.Context()
    for name, value in settings.items():
        if isinstance(name, str):
            setattr(context, name, value)
        else:
            context.traps[name] = value
    decimal.setcontext(context)


async def check_both_rules(store):
    for _ in range(2):
        assert await store.read(observe) == await store.read(observe, local=True) == CONFIGURED
        assert await store.query("SELECT cents('2.665')") == [("2.67",)]
        for schema in False, True:  # The second opens a new connection.
            assert await store.transaction(observe, schema=schema) == (None, "nobody", "2.67")
        await store.read(spoil)
        await store.transaction(spoil)
    assert observe() == (None, "nobody", "2.66")
    LOCALE.set("de")
    with decimal.localcontext(rounding=decimal.ROUND_DOWN):
        assert await store.read(observe) == await store.transaction(observe) == ("de", "nobody", "2.66")


@pytest.mark.parametrize("base", [SqliteFSM, OrmFSM])
async def test_a_node_follows_both_rules(cluster, base):
    cluster.new_store = lambda: new_store(base)
    await check_both_rules(await cluster.form("a"))


@pytest.mark.parametrize("base", [SqliteFSM, OrmFSM])
async def test_a_local_database_follows_both_rules(base):
    with LocalDatabase(store := new_store(base)):
        await check_both_rules(store)


@pytest.mark.parametrize("seed", range(size(20, 500)))
def test_each_decimal_setting_comes_from_configure_unless_the_caller_has_changed_it(seed):
    draw, default = random.Random(seed), settings_of(decimal.DefaultContext)
    configured, callers = ({name: draw.choice(values) for name, values in CHOICES.items()} for _ in range(2))
    expected = {name: configured[name] if callers[name] == default[name] else callers[name] for name in CHOICES}
    store = store_of(int, configure=lambda _: choose(configured, in_place=seed % 2))

    def check():
        choose(callers, in_place=draw.random() < 0.5)
        with LocalDatabase(store) as database:
            for call in database.read, database.transaction:
                assert call(lambda _: settings_of(decimal.getcontext())) == expected
        assert settings_of(decimal.getcontext()) == callers

    Context().run(check)


async def test_all_reader_threads_watches_and_admin_sql_get_the_presets(cluster):
    def observe_together(_):
        barrier.wait(WAIT_TIMEOUT)
        return observe()

    cluster.new_store, barrier = new_store, threading.Barrier(3)
    store = await cluster.form("a")
    assert await asyncio.gather(*(store.read(observe_together) for _ in range(3))) == [CONFIGURED] * 3
    assert "2.67" in str(await run_program("raftadmin", cluster.addresses["a"], "sql", "SELECT cents('2.665')"))
    LOCALE.set("de")
    decimal.setcontext(decimal.Context(rounding=decimal.ROUND_DOWN))
    count = "SELECT count(*) FROM payments"
    watches = KeyWatches(cluster.nodes["a"].raft, lambda _: store.read(lambda db: {1: (observe(), run(db, count))}))
    values = watches.follow(1)
    assert await anext(values) == (CONFIGURED, [(0,)])
    await store.transaction(run, "INSERT INTO payments VALUES ('1')")
    assert await anext(values) == (CONFIGURED, [(1,)])


async def form_with_revisions(cluster, store, directory):
    (directory / "versions").mkdir(parents=True)
    (directory / "versions/first.py").write_text("revision, down_revision, upgrade = 'first', None, int")
    store.revisions = directory
    cluster.new_store = lambda: store
    return await cluster.form("a")


async def test_with_revisions_the_task_that_starts_the_node_gets_the_presets_as_in_0_21(cluster, tmp_path):
    with decimal.localcontext():
        store = await form_with_revisions(cluster, new_store(OrmFSM), tmp_path / "alembic")
        assert observe() == await store.read(observe) == await store.transaction(observe) == CONFIGURED
        LOCALE.set("de")
        assert await store.read(observe) == ("de", "nobody", "2.67")


async def test_with_revisions_each_read_still_gets_the_variables_of_its_own_connection(cluster, tmp_path):
    def has_own_connection(db):
        barrier.wait(WAIT_TIMEOUT)
        return connection.get() is db

    connection, barrier = ContextVar("connection"), threading.Barrier(3)
    store = type("Store", (OrmFSM,), {"configure": staticmethod(connection.set)})()
    await form_with_revisions(cluster, store, tmp_path / "alembic")
    assert await asyncio.gather(*(store.read(has_own_connection) for _ in range(3))) == [True] * 3


def test_the_presets_come_from_the_own_connection_and_never_from_a_command():
    connection = ContextVar("connection")
    with LocalDatabase(store_of(spoil, configure=connection.set)) as database:
        database.submit(b"")
        assert database.read(lambda db: connection.get() is db)
        assert database.read(observe) == database.transaction(observe) == (None, "nobody", "2.66")


def test_a_restored_database_has_the_presets(tmp_path):
    def write_backup():
        with opened(new_store(), tmp_path / "node") as machine:
            return save(machine.snapshot(), tmp_path / "backup")

    with LocalDatabase(new_store(), restore=Context().run(write_backup)) as database:
        assert database.read(observe) == CONFIGURED
        assert database.transaction(observe) == (None, "nobody", "2.67")


def test_the_integrity_check_of_a_snapshot_rounds_like_the_commands(tmp_path):
    store = store_of(lambda db: run(db, "INSERT INTO payments VALUES ('2.665')") or None, SCHEMA, configure=configure)

    def write_and_verify():
        with opened(store, tmp_path / "node") as machine:
            assert machine.apply_batch(entries(b""), "mark") == [None]
            view, copy = machine.snapshot(), tmp_path / "copy"
            with copy.open("wb", buffering=0) as file:
                Context().run(view.persist, io.BytesIO())
                Context().run(view.store, file.write, lambda: copy)

    Context().run(write_and_verify)


def test_a_read_without_a_caller_cannot_change_the_presets():
    with LocalDatabase(new_store()) as database:
        Context().run(database.read, spoil)
        assert Context().run(database.read, observe) == CONFIGURED
