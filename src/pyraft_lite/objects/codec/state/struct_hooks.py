"""Restores Structs that have a ``__post_init__``. The hook runs, but must not change the stored values.

It gets the stored objects if all its changes to them can be reverted, so that an index that it fills refers to the
state. Otherwise it gets copies. Each object is saved once and copied once, so the work is linear even if Structs are
nested or share their values. ``deepcopy`` would not do, since it runs the application's hooks.
"""

import io
import logging
import pickle
from collections import OrderedDict, defaultdict, deque
from collections.abc import Callable, Sized
from enum import Enum
from types import FunctionType
from typing import Any

import msgspec

from pyraft_lite.objects.codec.adapters.struct import build_without_hook, copy_with, set_fields
from pyraft_lite.objects.codec.standard import MAPPINGS, SCALARS, SEQUENCES
from pyraft_lite.objects.codec.state.own_hooks import is_own
from pyraft_lite.objects.codec.state.paths import is_transparent
from pyraft_lite.objects.codec.state.rebuilding import builtin_base_of

logger = logging.getLogger("node")


class StructRestorer:
    """Builds the Structs of one state of the replicated class ``root``."""

    def __init__(self, root: type) -> None:
        self._root = root
        self._seen: dict[int, Any] = {}  # The objects that previous hooks could reach, by id.
        self._copies: dict[int, tuple[Any, Any]] = {}  # Each original, which keeps its id in use, and its copy.
        self._copiers: dict[type, Callable[[Any], Any] | None] = dict.fromkeys((*SCALARS, object, memoryview))
        self._failed: set[type] = set()

    def restore(self, kind: Any, fields: dict[str, Any], *, is_complete: bool) -> Any:
        """Returns a Struct with these fields. Warns once per class if the hook fails."""
        saved, is_revertible = self._save(fields)
        adds_attributes = kind.__dictoffset__ or not is_complete  # An index or a view must not refer to copies.
        try:
            if is_revertible or adds_attributes:
                new = kind(**fields)
            else:
                new = kind(**{name: self._copy(each) for name, each in fields.items()})
        except MemoryError:
            raise
        except Exception as error:
            if kind not in self._failed:
                self._failed.add(kind)
                text = "%s.__post_init__ raised %s, so the restore skips that hook: make it accept stored values"
                logger.warning(text, kind.__qualname__, repr(error))
            new = build_without_hook(kind, fields)
        for container, contents in saved:
            if type(container) is set and container == contents:  # Refilling it would change its order.
                continue
            container.clear()
            refill = container.extend if type(container) is list else container.update
            refill(contents)
        return set_fields(new, fields)

    def _save(self, fields: dict[str, Any]) -> tuple[list[tuple[Any, Any]], bool]:
        """Returns the containers in the fields with their contents, and whether copies would protect nothing more."""
        waiting, saved, is_revertible = [*fields.values()], [], True
        while waiting:
            value = waiting.pop()
            kind = type(value)
            copier = self._copier_of(value)
            if copier is None or (kind is tuple and not value):
                continue
            if id(value) in self._seen:
                is_revertible = False
                continue
            self._seen[id(value)] = value
            if kind in (list, dict, set):
                saved.append((value, value.copy()))
                waiting += (*value, *value.values()) if kind is dict else value
            elif kind in (tuple, frozenset):
                waiting += value
            elif copier == self._copy_object and not hasattr(kind, "__slots__") and not isinstance(value, Sized):
                waiting.append(vars(value))
            else:
                is_revertible = False
        return saved, is_revertible

    def _copier_of(self, value: Any) -> Callable[[Any], Any] | None:
        """Returns how to copy a value; None if it is immutable, or only the application's hooks could copy it."""
        kind = type(value)
        if kind not in self._copiers:
            self._copiers[kind] = self._choose_copier(value)
        return self._copiers[kind]

    def _choose_copier(self, value: Any) -> Callable[[Any], Any] | None:
        kind = type(value)
        if isinstance(getattr(kind, "__del__", None), FunctionType) or isinstance(value, Enum | type):
            return None
        if isinstance(value, msgspec.Struct):
            return self._copy_struct
        if kind in (tuple, frozenset) or (isinstance(value, tuple) and hasattr(kind, "_fields")):
            return self._copy_immutable
        if kind in MAPPINGS or kind in SEQUENCES or (builtin_base_of(kind) is object and is_transparent(value)):
            return self._copy_object
        hashing: object = kind.__hash__
        is_immutable = hashing not in (None, object.__hash__) and not isinstance(value, Sized)  # Such as a date.
        if not (is_immutable or callable(value) or is_own(kind, self._root)):
            return self._copy_foreign
        if isinstance(value, list | dict | set | deque):
            return self._copy_object
        return None

    def _copy(self, value: Any) -> Any:
        copier = self._copier_of(value)
        if copier is None:
            return value
        if id(value) in self._copies:
            return self._copies[id(value)][1]
        return copier(value)

    def _remember(self, value: Any, new: Any) -> Any:
        self._copies[id(value)] = value, new
        return new

    def _copy_immutable(self, value: Any) -> Any:
        kind = type(value)
        return self._remember(value, builtin_base_of(kind).__new__(kind, map(self._copy, value)))

    def _copy_foreign(self, value: Any) -> Any:
        """Copies a library's object with that library's hooks. The application's objects inside it bypass them."""
        self._remember(value, value)  # For a cycle that leads back to it.
        file = io.BytesIO()
        pickler = _LibraryPickler(file, self._root)
        try:
            pickler.dump(value)
        except Exception:  # A snapshot can store more than pickle can, such as a read-only view.
            return value
        file.seek(0)
        return self._remember(value, _LibraryUnpickler(file, [*map(self._copy, pickler.omitted)]).load())

    def _copy_struct(self, value: Any) -> Any:
        new = self._remember(value, copy_with(value, {}))
        if type(value).__dictoffset__:
            vars(new).update(self._copy(vars(value)))
        return set_fields(new, {name: self._copy(getattr(value, name)) for name in value.__struct_fields__})

    def _copy_object(self, value: Any) -> Any:
        """Copies items and attributes with the methods of the built-in base class."""
        kind = type(value)
        base: Any = next(each for each in kind.__mro__ if each in (list, OrderedDict, dict, set, deque, object))
        new = self._remember(value, base.__new__(kind))
        if base in MAPPINGS:
            for key, each in base.items(value):
                base.__setitem__(new, self._copy(key), self._copy(each))
        elif base is deque:
            deque.__init__(new, map(self._copy, deque.__iter__(value)), value.maxlen)
        elif base is not object:
            base.__init__(new, map(self._copy, base.__iter__(value)))
        if isinstance(value, defaultdict):
            new.default_factory = value.default_factory
        if kind is not base:
            state: Any = object.__getstate__(value)
            attributes, slots = state if type(state) is tuple else (state, {})
            for name, each in slots.items():
                object.__setattr__(new, name, self._copy(each))
            for name, each in (attributes or {}).items():
                vars(new)[name] = self._copy(each)
        return new


class _LibraryPickler(pickle.Pickler):
    """Writes a position in ``omitted`` for each function and each object of the application."""

    def __init__(self, file: io.BytesIO, root: type) -> None:
        super().__init__(file)
        self.omitted: list[Any] = []
        self._root = root

    def persistent_id(self, value: Any) -> int | None:
        if type(value) in SCALARS or not (callable(value) or is_own(type(value), self._root)):
            return None
        self.omitted.append(value)
        return len(self.omitted) - 1


class _LibraryUnpickler(pickle.Unpickler):
    def __init__(self, file: io.BytesIO, omitted: list[Any]) -> None:
        super().__init__(file)
        self._omitted = omitted

    def persistent_load(self, position: int) -> Any:
        return self._omitted[position]
