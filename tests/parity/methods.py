"""Methods with the checks, context variables and cleanup of ordinary applications, and what each must do.

A method takes the store and the context. It records what it sees, and how far it gets, with ``note``.
"""

import asyncio
import decimal
from collections.abc import Callable
from contextlib import suppress
from contextvars import ContextVar
from typing import NamedTuple

import grpc

USER = ContextVar("user", default="nobody")
DENIED = grpc.StatusCode.PERMISSION_DENIED, "not yours"
OK = grpc.StatusCode.OK, ""

IGNORED_ABORT = "Under `grpc.aio`, it does nothing until it is awaited."


class Case(NamedTuple):
    """``differences`` maps a place to its status, its notes, and the sentence of the manual that announces them."""

    method: Callable
    status: tuple
    notes: list
    differences: dict


CASES = {}


def case(status, notes, **differences):
    def register(method):
        CASES[method.__name__] = Case(method, status, notes, differences)

    return register


async def note(store, *texts):
    for text in texts:
        await store.transaction(insert, text)


def insert(db, text):
    db.execute("INSERT INTO notes VALUES (?)", (text,))


def deny(context):
    context.abort(*DENIED)


@case(OK, ["ada"] * 5)
async def functions_see_the_caller(store, context):
    USER.set("ada")
    runs = [store.read, store.read, store.read, store.transaction]
    await note(store, *await asyncio.gather(*(run(lambda db: USER.get()) for run in runs)))
    await note(store, (await store.query("SELECT user()"))[0][0])


@case(OK, ["nobody"] * 4)
async def functions_leave_nothing_behind(store, context):
    for run in store.read, store.transaction:
        await run(lambda db: USER.set("admin"))
        await note(store, USER.get(), await run(lambda db: USER.get()))


@case(OK, [5, 5], oracle=(OK, [5, 3], "Each function has its own copy of the settings."))
async def functions_keep_their_precision_to_themselves(store, context):
    with decimal.localcontext(prec=5):
        await note(store, await store.read(lambda db: decimal.getcontext().prec))
        for run in store.read, store.transaction:
            await run(lambda db: setattr(decimal.getcontext(), "prec", 3))
        await note(store, decimal.getcontext().prec)


@case(OK, ["nobody"], oracle=(OK, ["ada"], "do not see them, so put the tenant into the command"))
async def execute_sees_no_caller(store, context):
    USER.set("ada")
    await note(store, (await store.submit(b"")).decode())


@case(DENIED, [])
async def awaited_abort(store, context):
    await context.abort(*DENIED)
    await note(store, "written")


@case(DENIED, [], oracle=(DENIED, ["audited"], IGNORED_ABORT))
async def stored_abort(store, context):
    aborting = context.abort(*DENIED)
    await note(store, "audited")
    await aborting


@case(DENIED, ["released"], oracle=(OK, ["written", "released"], IGNORED_ABORT))
async def discarded_abort(store, context):
    try:
        deny(context)
        await note(store, "written")
    finally:
        await note(store, "released")


@case(DENIED, [], oracle=(OK, ["written"], IGNORED_ABORT))
async def abort_on_a_thread(store, context):
    await asyncio.to_thread(deny, context)
    await note(store, "written")


@case(DENIED, [], oracle=(OK, ["written"], IGNORED_ABORT))
async def abort_in_a_transaction(store, context):
    await store.transaction(lambda db: [deny(context), insert(db, "written")])


@case(DENIED, [], oracle=(OK, [], IGNORED_ABORT))
async def caught_abort(store, context):
    with suppress(grpc.aio.AbortError):
        deny(context)


@case(DENIED, [], oracle=(OK, [], IGNORED_ABORT))
async def first_abort_decides(store, context):
    try:
        deny(context)
    except Exception:
        await context.abort(grpc.StatusCode.INTERNAL, "unexpected")


@case((DENIED[0], "x" * 2000), [])
async def long_details(store, context):
    await context.abort(DENIED[0], "x" * 2000, (("trace", "y" * 995),))


@case((DENIED[0], "x" * 2001), [], asyncio=((DENIED[0], "x" * 1000), [], "receives the first 1,000 characters"))
async def too_long_details(store, context):
    await context.abort(DENIED[0], "x" * 2001, (("trace", "y" * 995),))


async def reserve(store, context, cleanup_time=0.35):
    try:
        await note(store, "reserved")
        await asyncio.Event().wait()
    finally:
        await asyncio.sleep(cleanup_time)
        await note(store, "released")
