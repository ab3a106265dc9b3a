"""Builds the special methods of the proxies in ``call_scope.py``.

An interceptor may replace the context with an object that supports ``with``, ``[]`` or other operators. Python looks
those methods up in the class, so the proxy's ``__getattribute__`` cannot pass them on. Each class of contexts gets a
proxy class with only the methods that it has: with all of them, every proxy would look callable and iterable.
"""

from collections.abc import Callable
from typing import Any

Unwrap = Callable[[Any], Any]

_OPERATORS = "add sub mul matmul truediv floordiv mod divmod pow lshift rshift and xor or"
_OTHERS = """
    str format bytes dir fspath copy replace call await enter exit aenter aexit
    bool hash ne lt le gt ge
    len length_hint contains getitem setitem delitem iter next reversed aiter anext
    neg pos abs invert int float complex index round trunc floor ceil
"""
_NAMES = frozenset(
    [f"__{form}{name}__" for name in _OPERATORS.split() for form in ("", "r", "i")]
    + [f"__{name}__" for name in _OTHERS.split()]
)
"""The special methods to pass on.

Those for attribute access and for an object's lifetime are omitted, as are ``__eq__`` and ``__repr__``, which every
proxy has.
"""


def special_methods(kind: type, unwrap: Unwrap) -> dict[str, Any]:
    """Returns the members with which a proxy passes on the special methods that a class defines or inherits.

    Args:
        kind: The class of the objects behind the proxy.
        unwrap: Returns the object behind a proxy.
    """
    members: dict[str, Any] = {}
    for base in reversed(kind.__mro__[:-1]):  # Without ``object``.
        for name, value in vars(base).items():
            if name in _NAMES:  # A class disables a protocol with None.
                members[name] = None if value is None else _forwarder(name, unwrap)
            elif name == "__dataclass_fields__":  # ``dataclasses.replace`` looks for it in the class too.
                members[name] = value
    return members


def _forwarder(name: str, unwrap: Unwrap) -> Callable[..., Any]:
    """Returns a method for the proxy that calls the original's method of that name.

    If ``__enter__`` returns the original, the method returns the proxy. Otherwise, ``with context as c`` would give the
    application an unguarded context.
    """

    def forward(proxy: object, /, *arguments: Any, **keywords: Any) -> Any:
        return getattr(unwrap(proxy), name)(*arguments, **keywords)

    def enter(proxy: object) -> Any:
        entered = forward(proxy)
        return proxy if entered is unwrap(proxy) else entered

    async def enter_async(proxy: object) -> Any:
        entered = await forward(proxy)
        return proxy if entered is unwrap(proxy) else entered

    if name == "__enter__":
        return enter
    return enter_async if name == "__aenter__" else forward
