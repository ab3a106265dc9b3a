"""Lets a method run an event loop of its own, which asyncio permits only on a thread without a running loop.

A method needs either the state thread's loop, for example for ``create_task``, or none, for ``asyncio.run``. Its code
shows which. If it shows both or neither, the method sees the loop.
"""

import asyncio
import inspect
import re
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from types import CodeType, FunctionType, MethodType, ModuleType

from pyraft_lite.objects.server.impurity import is_application_file
from pyraft_lite.runtime.state_loop import StateLoop

_RUNS_A_LOOP = {"run_until_complete", "async_to_sync"}
_RUNNERS = ("asyncio", "run"), ("asyncio", "Runner"), ("uvloop", "run"), ("anyio", "run")
_USES_THE_LOOP = {
    "create_task",
    "ensure_future",
    "get_running_loop",
    "is_running",
    "call_soon",
    "call_later",
    "call_at",
}
_USES_THREADS = {"Thread", "Timer", "submit", "run_in_executor", "to_thread"}  # The new loop may run there.

_LOOP_ERRORS = re.compile(r"from a running event loop|loop is already running|another loop is running")

_ASYNC = inspect.CO_COROUTINE | inspect.CO_ASYNC_GENERATOR


def runs_own_loop(kind: type, method: Callable[..., object]) -> bool:
    """Returns whether a method of ``kind`` starts an event loop, itself or through the application's helpers."""
    home = getattr(method, "__module__", "") or ""
    runners = {id(getattr(sys.modules.get(module), name, asyncio.run)) for module, name in _RUNNERS}
    waiting: list[tuple[object, object]] = [(kind, method)]  # Each with the object on which it was found.
    seen: set[tuple[int, FunctionType]] = set()
    is_found = False
    while waiting:
        owner, each = waiting.pop()
        is_found |= id(each) in runners
        for function in _functions_in(each):
            if (id(owner), function) in seen:
                continue
            seen.add((id(owner), function))
            if is_application_file(function.__code__.co_filename, function.__globals__, home):
                names = {*_names_in(function.__code__)}
                if names & (_USES_THE_LOOP | _USES_THREADS):
                    return False
                is_found |= bool(names & _RUNS_A_LOOP)
                waiting += _references(function, owner, names)
    return is_found


def is_loop_conflict(error: BaseException) -> bool:
    """Returns whether asyncio has rejected a second event loop."""
    return type(error) is RuntimeError and bool(_LOOP_ERRORS.search(str(error)))


@contextmanager
def without_state_loop() -> Iterator[None]:
    """Hides the event loop within the context, if this is the state thread."""
    loop = asyncio._get_running_loop()
    if isinstance(loop, StateLoop):
        asyncio._set_running_loop(None)
    try:
        yield
    finally:
        asyncio._set_running_loop(loop)


def _functions_in(value: object) -> Iterator[FunctionType]:
    """Yields a function and those that it wraps. Runs no code of the value, which may be a lazy proxy."""
    for _ in range(sys.getrecursionlimit()):
        if type(value) in (MethodType, staticmethod, classmethod, property):
            value = getattr(value, "fget" if type(value) is property else "__func__")
        if type(value) is FunctionType:
            yield value
        if (value := inspect.getattr_static(value, "__wrapped__", None)) is None:
            return


def _names_in(code: CodeType) -> Iterator[str]:
    """Yields the globals and attributes that code names, except in coroutines, which have a loop in any case."""
    if not code.co_flags & _ASYNC:
        yield from code.co_names
        for inner in code.co_consts:
            if isinstance(inner, CodeType):
                yield from _names_in(inner)


def _references(function: FunctionType, owner: object, names: set[str]) -> Iterator[tuple[object, object]]:
    """Yields the variables that a function uses, and their attributes of these names, each after its owner."""
    scope = {"asyncio": asyncio} | function.__globals__  # The function itself may import it.
    variables = [owner, *(scope[name] for name in sorted(names) if name in scope)]
    for cell in function.__closure__ or ():
        with suppress(ValueError):  # It is empty.
            variables.append(cell.cell_contents)
    if "super" in names and issubclass(type(owner), type):
        variables += inspect.getmro(owner)  # type: ignore[arg-type]
    for variable in variables:
        yield owner, variable
        for name in sorted(names):
            if (attribute := inspect.getattr_static(variable, name, None)) is not None:
                yield variable, attribute
                if type(variable) is ModuleType and not any(attribute is each for each in variables):
                    variables.append(attribute)  # For ``module.instance.method()``.
