"""The iterator of an asynchronous watch acts as the watch itself, which it was in 0.12.0."""

import asyncio
import gc
import inspect

import pytest

from examples.kv_store import KeyValueStore


@pytest.mark.parametrize("stage", ["new", "started", "waiting"])
async def test_closing_the_iterator_closes_the_watch(stage):
    async with KeyValueStore.in_memory() as store:
        watch = store.watch(store.get, "key")
        iterator = aiter(watch)
        assert inspect.isasyncgen(iterator)
        if stage != "new":
            assert await anext(iterator) is None
        if stage == "waiting":
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(anext(watch), 0.01)
        await iterator.aclose()
        await store.put("key", "value")
        assert [await anext(each, "closed") for each in (watch, iterator)] == ["closed", "closed"]


async def test_leaving_a_loop_keeps_the_watch_open():
    async with KeyValueStore.in_memory() as store:
        watch = store.watch(store.get, "key")
        async for _ in watch:
            break
        gc.collect()
        await asyncio.sleep(0.01)  # The event loop would close a dropped generator now.
        await store.put("key", "value")
        assert await anext(watch) == "value"
