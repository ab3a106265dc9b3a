"""Finds the commands that call other commands or queries, which fails before cluster version 4.

The leader holds them back until then, so that none stops halfway. A call that this does not find raises a TypeError.
"""

import dis
import inspect
from collections.abc import Iterator
from itertools import pairwise
from types import CodeType, FunctionType

from pyraft_lite.objects.methods import Method


def find_nesting(kind: type, methods: dict[str, Method]) -> set[str]:
    """Returns the names of the commands that use a command or query of their class, also through helpers."""
    return {name for name, each in methods.items() if each.is_command and _reachable(kind, name) & methods.keys()}


def _reachable(kind: type, start: str) -> set[str]:
    found: set[str] = set()
    waiting = [start]
    while waiting:
        member = inspect.getattr_static(kind, waiting.pop(), None)
        function = inspect.unwrap(member.fget if isinstance(member, property) else member)  # type: ignore[arg-type]
        if isinstance(function, FunctionType) and function.__code__.co_argcount:
            owners = {function.__code__.co_varnames[0], *(each.__name__ for each in kind.__mro__)}
            waiting += (new := {*_attributes(function.__code__, owners)} - found)
            found |= new
    return found


def _attributes(code: CodeType, owners: set[str]) -> Iterator[str]:
    """Yields the names that code looks up on ``super()`` or on one of the owners."""
    steps = [each for each in dis.get_instructions(code) if each.opname not in ("EXTENDED_ARG", "PRECALL")]
    for at, (before, step) in enumerate(pairwise(steps)):
        if step.opname in ("LOAD_ATTR", "LOAD_METHOD", "LOAD_SUPER_ATTR"):
            owner = before.argval[-1] if isinstance(before.argval, tuple) and before.argval else before.argval
            is_super = "SUPER" in step.opname or (before.opname == "CALL" and steps[at - 1].argval == "super")
            if is_super or (owner in owners and before.opname not in ("LOAD_ATTR", "LOAD_CONST")):
                yield step.argval
    for inner in code.co_consts:
        yield from _attributes(inner, owners) if isinstance(inner, CodeType) else ()
