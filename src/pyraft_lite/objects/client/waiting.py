"""Waits until the result of a query satisfies a condition."""

import asyncio
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing
from typing import Any

from pyraft_lite.objects.methods import Method


async def wait_until(results: AsyncGenerator[Any, None], condition: Callable[[Any], object]) -> Any:
    """Returns the first result that satisfies a condition. The condition runs on the caller's event loop."""
    async with aclosing(results):
        while not condition(result := await anext(results)):
            pass
    return result


async def current_results(
    watch: Callable[..., AsyncGenerator[Any, None]], method: Method, arguments: bytes, timeout: float | None
) -> AsyncGenerator[Any, None]:
    """Yields the results of a query, of which the first is linearizable, and raises TimeoutError after ``timeout``.

    With a timeout of 0 or less, the first result may take as long as a call.

    Args:
        watch: The method ``watch`` or ``responses`` of a client.
    """
    clock = asyncio.get_running_loop().time
    deadline = None if timeout is None else clock() + timeout
    limit, problem = deadline if timeout and timeout > 0 else None, "got no response"
    async with aclosing(watch(method, arguments, is_current=True)) as results:
        while True:
            try:
                async with asyncio.timeout_at(limit) as timer:
                    if limit is not None and clock() >= limit:
                        await asyncio.Event().wait()  # A result that is ready would come before the timer.
                    result = await anext(results)
            except TimeoutError:
                if timer.expired():
                    raise TimeoutError(f"{method.name} {problem} within {timeout:g} s") from None
                raise
            yield result
            limit, problem = deadline, "did not satisfy the condition"
