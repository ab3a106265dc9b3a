"""Finds the commands that call other commands or queries, which fails before cluster version 4.

The leader holds them back until then, so that none stops halfway. A call that this does not find raises a TypeError.
"""

import inspect
from types import FunctionType
from typing import Any

from pyraft_lite.objects.bytecode import SUPER, traits_of
from pyraft_lite.objects.methods import Method


def find_nesting(kind: type, methods: dict[str, Method]) -> set[str]:
    """Returns the names of the commands that use a command or query of their class, also through helpers."""
    return {name for name, each in methods.items() if each.is_command and _reachable(kind, name) & methods.keys()}


def _reachable(kind: type, start: str) -> set[str]:
    """Returns the attributes of a class that one of its members uses, directly or through other members."""
    found: set[str] = set()
    waiting = [start]
    while waiting:
        new = _used_by(kind, waiting.pop()) - found
        found |= new
        waiting.extend(new)
    return found


def _used_by(kind: type, name: str) -> set[str]:
    """Returns the attributes that a member of a class looks up on ``self``, ``super()``, the class or a base."""
    member: Any = inspect.getattr_static(kind, name, None)
    if isinstance(member, property):
        member = member.fget
    function = inspect.unwrap(member)
    if not isinstance(function, FunctionType):
        return set()
    traits = traits_of(function)
    if traits.first_parameter is None:
        return set()
    owners = {traits.first_parameter, SUPER}
    owners.update(each.__name__ for each in kind.__mro__)
    return {each.attribute for each in traits.lookups if each.owner in owners}
