"""Rejects the operators that cannot be awaited on an asynchronous proxy."""

from collections.abc import Callable
from inspect import iscoroutine, isfunction
from typing import Any

from pyraft_lite.objects.methods import METHOD

_CONVERSIONS = "bool", "bytes", "complex", "float", "index", "int", "iter", "len", "str"
_IN_PLACE = "add", "and", "floordiv", "lshift", "matmul", "mod", "mul", "or", "pow", "rshift", "sub", "truediv", "xor"

_OPERANDS = {
    "__contains__": "key",
    "__setitem__": "key, value",
    "__delitem__": "key",
    **{f"__{name}__": "" for name in _CONVERSIONS},
    **{f"__i{name}__": "value" for name in _IN_PLACE},
}
"""The special methods whose result Python converts, assigns or discards, so that the caller cannot await it."""


def guard_operators(proxy: Any) -> None:
    """Makes ``key in proxy`` raise TypeError, while ``await proxy.__contains__(key)`` works.

    Python looks up an operator in the class, which this proxy has to itself, and an explicit call in the instance.
    """
    kind: Any = type(proxy)
    for name in _OPERANDS:
        method = getattr(kind, name, None)
        if isfunction(method):
            vars(proxy)[name] = getattr(proxy, name)
            setattr(kind, name, _guarded(name, method))
    if hasattr(getattr(kind, "__getitem__", None), METHOD) and not hasattr(kind, "__iter__"):
        kind.__iter__ = None  # Otherwise ``in`` and ``for`` would call ``__getitem__`` forever.


def _guarded(name: str, method: Callable[..., Any]) -> Callable[..., Any]:
    def operator(proxy: Any, *operands: Any) -> Any:
        result = method(proxy, *operands)  # An undecorated method may return the coroutine of a query, too.
        if iscoroutine(result):
            result.close()
            problem = f"an operator cannot await {type(proxy).__name__}.{name} on an asynchronous client"
            raise TypeError(f"{problem}: write `await client.{name}({_OPERANDS[name]})`")
        return result

    return operator
