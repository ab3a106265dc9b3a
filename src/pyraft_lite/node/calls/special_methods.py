"""The special methods of a proxy. Python looks them up in the class, so ``__getattribute__`` cannot pass them on."""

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
"""Lacks those for attributes and an object's lifetime, and ``__eq__`` and ``__repr__``, which every proxy has."""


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
    """Returns a method for the proxy. ``with … as`` binds the proxy where it would bind the object."""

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
