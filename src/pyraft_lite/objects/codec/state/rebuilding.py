"""Completes an object from the parts into which ``reduction`` has taken it.

Hooks are looked up on the class, because an attribute of the instance may have the same name.
"""

from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from itertools import chain
from typing import Any

from pyraft_lite.objects.codec.records import attributes_of, info_of
from pyraft_lite.objects.codec.state.checkpoint import Restore, base_of, read_items, reduce, write_items
from pyraft_lite.objects.codec.state.filling import CHANGES_ITEMS, READERS, Filler, Setter, add_items, holds, overrides

_HOOKS = READERS | {"__getstate__", "__setstate__"}
_REDUCERS = frozenset(("__reduce__", "__reduce_ex__", "__iter__"))


def set_state(target: Any, state: Any) -> None:
    """Sets the state of an object."""
    if state is None:
        return
    hook = getattr(type(target), "__setstate__", None)
    if hook is not None and hook is not BaseException.__setstate__:  # That one fails for a frozen class.
        hook(target, state)
        return
    assign = info_of(type(target)).assign
    for attributes in state if type(state) is tuple else (state,):  # The second part of a tuple has the slots.
        if attributes is not None:
            for name, value in dict.items(attributes):
                assign(target, name, value)


def set_contents(
    restore: Restore, target: Any, items: Sequence[Any], pairs: Sequence[Any], state: Any, setter: Setter
) -> None:
    """Sets the items and the state of a container, by the rule in ``filling``."""
    kind = type(target)
    base = base_of(kind)
    if base is None:
        add_items(kind, target, items, pairs)
        setter(target, state)
        if not holds(target, [*items, *pairs]):
            restore.warn(target, CHANGES_ITEMS)
    elif overrides(kind, _HOOKS):
        Filler(restore, target, items, pairs).complete(state, setter)
    else:  # All that its methods maintain is stored.
        add_items(base, target, items, pairs)
        setter(target, state)


def check_arguments(restore: Restore, built: Any, args: Sequence[Any]) -> None:
    """Puts the stored items back if a container's own reducer passes them to a constructor that changes them."""
    if not overrides(type(built), _REDUCERS):
        return
    convert: Any = list
    if isinstance(built, dict | set):
        convert = dict if isinstance(built, dict) else set

    def is_stored_again(position: int) -> bool:
        _, new_args, *_ = reduce(built)
        return bool(convert(new_args[position]) == convert(args[position]))

    for position, argument in enumerate(args):
        with suppress(Exception):  # The argument may not be the items, and the reducer may need the state.
            if type(argument) not in (dict, list, tuple, set) or is_stored_again(position):
                continue
            restore.warn(built, "its constructor changes the stored items: return them as the items of __reduce__")
            previous = read_items(built)
            write_items(built, chain(*dict(argument).items()) if convert is dict else argument)
            if not is_stored_again(position):
                write_items(built, previous)


def correct_items(built: Any, args: Sequence[Any]) -> Any:
    """Returns a set or ``Counter`` with the stored items, which its constructor has received and may have changed."""
    kind = type(built)
    if kind in (Counter, set, frozenset) or not args or overrides(kind, _REDUCERS):
        return built
    if isinstance(built, Counter) and type(args[-1]) is dict:
        write_items(built, [each for pair in args[-1].items() for each in pair])
    elif isinstance(built, set) and type(args[-1]) is list:
        write_items(built, args[-1])
    elif type(args[-1]) is list and built != frozenset(args[-1]):
        attributes, built = attributes_of(built), frozenset.__new__(kind, args[-1])
        for name, value in attributes.items():
            info_of(kind).assign(built, name, value)
    return built


def initialize_exception(error: BaseException, args: Sequence[Any]) -> None:
    """Sets the attributes that a built-in exception derives from its arguments, such as ``errno``."""
    with suppress(TypeError):  # A subclass has replaced the arguments.
        builtin_base_of(type(error)).__init__(error, *args)


def builtin_base_of(kind: type) -> Any:
    """Returns the built-in class that has the memory layout of a class."""
    return kind if kind.__module__ == "builtins" else builtin_base_of(kind.__base__ or object)
