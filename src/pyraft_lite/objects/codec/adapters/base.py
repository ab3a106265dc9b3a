"""The description of a class, which the adapters specialize."""

import logging
from collections import deque
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from dataclasses import MISSING
from functools import cached_property
from itertools import repeat
from types import GetSetDescriptorType, MemberDescriptorType
from typing import Any, NamedTuple
from weakref import ref

from pyraft_lite.objects.bytecode import names_in
from pyraft_lite.objects.codec.hints import hints_of

logger = logging.getLogger("node")


class Field(NamedTuple):
    """A declared field.

    Attributes:
        default: Returns the default for an object that has the preceding fields; None if there is no default.
        constant: The default, if it is known without running code of the program; otherwise ``MISSING``.
        factory: The function or class that makes the default, if there is one.
    """

    default: Callable[[Any], Any] | None
    constant: Any = MISSING
    factory: Any = None


def make_field(value: Any = MISSING, factory: Any = MISSING, missing: Any = MISSING) -> Field:
    """Returns a field with a default value or a factory. ``missing`` is the library's marker for neither."""
    if value is not missing:
        return Field(lambda _: value, value)
    if factory is missing:
        return Field(None)
    return Field(lambda _: factory(), factory() if factory in (list, dict, set, frozenset, tuple) else MISSING, factory)


class Unnoticed:
    """The first base of a generated subclass."""

    __slots__ = ()

    def __init_subclass__(cls) -> None:
        """Keeps the hooks of the program, such as a registry, from seeing the subclass."""


class ClassInfo:
    """Describes a class: its fields, its other attributes, and how to build an instance. This base has no fields.

    Attributes:
        marker: The class attribute that the library assigns whenever it completes an existing class.
        is_record: Instances keep declared fields in attributes. A named tuple has fields, but is not a record.
        is_model: A validator chooses the classes of the fields' values.
        lists_fields: Snapshots list the fields. The stored format has no such list for other records.
        is_fillable: An instance can be created empty, and then filled.
        internals: The attributes in which the library keeps data besides the fields. None stands for no data.
        given_slot: The internal attribute that names the fields that were set explicitly.
        hash_cache: The attribute in which an instance may cache its hash, which differs between processes.
        extra_slots: The internal attributes that count in comparisons.
        state_modules: The modules whose ``__getstate__`` and ``__setstate__`` have a layout that the adapter knows.
    """

    marker = ""
    is_record = False
    is_model = False
    lists_fields = False
    is_fillable = True
    internals: tuple[str, ...] = ()
    given_slot = ""
    hash_cache = ""
    extra_slots: tuple[str, ...] = ()
    state_modules: tuple[str, ...] = ()

    def __init__(self, kind: type) -> None:
        self._kind = ref(kind)  # The cache must not keep a stand-in alive: see ``Names.check_lost``.
        self._varying_defaults: dict[str, bool] = {}

    @staticmethod
    def accepts(kind: type) -> bool:
        """Returns whether the adapter applies to a class."""
        return True

    # -- the class ----------------------------------------------------------------------------------------------------

    @property
    def kind(self) -> Any:
        """The class that is described."""
        return self._kind()

    @property
    def origin(self) -> Any:
        """``Page`` if the class is ``Page[Item]``, whose instances are equal to its own; otherwise the class."""
        return self._kind()

    @property
    def type_arguments(self) -> tuple[Any, ...]:
        """``(Item,)`` if the class is ``Page[Item]``."""
        return ()

    @cached_property
    def shadowed(self) -> frozenset[str]:
        """The names for which an assignment would pass through a descriptor on its way to ``__dict__``."""
        if not self.kind.__dictoffset__:
            return frozenset()
        members = {name: each for base in reversed(self.kind.__mro__) for name, each in [*vars(base).items()]}
        return frozenset(name for name, each in members.items() if _guards_dictionary(each))

    @cached_property
    def has_shadowed_fields(self) -> bool:
        """Whether a field has a descriptor, as a deprecated field of a model does."""
        return not self.shadowed.isdisjoint(self.fields)

    @cached_property
    def fields(self) -> dict[str, Field]:
        """The declared fields, in order."""
        return self._read_fields()

    def _read_fields(self) -> dict[str, Field]:
        return {}

    @property
    def parameters(self) -> dict[str, str]:
        """The fields that the constructor takes, each with its keyword."""
        return {name: name for name in self.fields if name not in self.late}

    @property
    def late(self) -> list[str]:
        """The fields that a call may leave unset."""
        return []

    @property
    def uncompared(self) -> set[str]:
        """The fields that ``==`` ignores."""
        return set()

    @property
    def allows_extras(self) -> bool:
        """Whether instances keep values under names that are not fields, in ``extra_slots``."""
        return False

    @property
    def is_frozen(self) -> bool:
        """Whether the class is declared as immutable."""
        return False

    @property
    def post_init_name(self) -> str:
        """The name of the method that completes a new instance. The class need not have it."""
        return "__post_init__"

    def hints(self) -> dict[str, Any]:
        """Evaluates the annotations of the fields. They are not cached, since they may name classes defined later."""
        hints = hints_of(self.kind, include_extras=True)
        return {name: hints.get(name, Any) for name in self.fields} if self.is_record or self.fields else hints

    def stored_hints(self) -> list[Any]:
        """Returns the annotations in which snapshots look for classes. Unlike ``hints``, it never rebuilds a model."""
        return [*hints_of(self.kind).values()] if self.lists_fields and self.fields else []

    def input_hints(self) -> dict[str, Any]:
        """Returns ``hints``, with the types that fields declare in other ways. Only JSON input is read by those."""
        return self.hints()

    def private_hints(self) -> list[Any]:
        """Returns the annotations of the values in the internal attributes."""
        return []

    @cached_property
    def changes(self) -> tuple[dict[str, str], set[str]]:
        """The fields that the class and its bases declare as renamed, with their new names, and those removed.

        Raises:
            TypeError: A declaration is invalid.
        """
        kind, declared = self.kind, self.fields
        renamed: dict[str, str] = {}
        removed: set[str] = set()
        for each in reversed(kind.__mro__):
            new, old = vars(each).get("renamed_fields", {}), vars(each).get("removed_fields", ())
            if not isinstance(new, dict):
                raise TypeError(f"{each.__qualname__}.renamed_fields must be a dictionary, such as {{'old': 'new'}}")
            if isinstance(old, str) or not isinstance(old, Collection):
                raise TypeError(f"{each.__qualname__}.removed_fields must be a tuple of names, such as ('old',)")
            renamed |= new
            removed |= {*old}
        for name in {"renamed_fields", "removed_fields"} & declared.keys():
            raise TypeError(f"{kind.__qualname__}.{name} must have no annotation, which makes it a field")
        for name in (*renamed, *removed):
            if name in declared:
                text = f"{kind.__qualname__}.{name} is a field: it must not be in renamed_fields or removed_fields"
                raise TypeError(text)
        for name, today in renamed.items():
            if today not in declared:
                raise TypeError(f"{kind.__qualname__}.renamed_fields: {name!r} became {today!r}, which is not a field")
        return renamed, removed

    def check_as_base(self) -> None:
        """Raises TypeError if the library rules out a replicated class. Its decorators have not run yet."""

    def check_as_state(self) -> None:
        """Raises TypeError if the declaration of a replicated class has a mistake."""
        if self.is_frozen and not self.is_model:  # Stored states may be frozen models, and must still open.
            raise TypeError(f"{self.kind.__name__} must not be frozen, since commands change it")

    def _not_replicable(self, other: str) -> TypeError:
        advice = f"use a dataclass, an attrs class or a plain class, whose fields can hold {other}"
        return TypeError(f"{self.kind.__name__} cannot be both a replicated class and {other}: {advice}")

    # -- instances ----------------------------------------------------------------------------------------------------

    def attributes(self, value: Any) -> dict[str, Any]:
        """Returns the attributes of an instance, including those in slots. The caller must not change the result."""
        state = self._read_state(value)
        if type(state) is tuple:
            state = {**(state[0] or {}), **state[1]}
        if state and "__orig_class__" in state:  # Python adds it in ``Kind[int]()``, and nothing depends on it.
            return {name: each for name, each in state.items() if name != "__orig_class__"}
        return state or {}

    def _read_state(self, value: Any) -> Any:
        return object.__getstate__(value)

    def visible_attributes(self, value: Any) -> dict[str, Any]:
        """Returns the attributes of an instance as the program reads them, wherever the library keeps them."""
        return self.attributes(value)

    def undeclared_attributes(self, value: Any) -> dict[str, Any]:
        """Returns the attributes that ``attributes`` omits, and that a snapshot stores separately."""
        return {}

    def assign(self, target: Any, name: Any, value: Any) -> None:
        """Restores an attribute, without the conversions and checks that its value has already passed."""
        if name in self.shadowed or not isinstance(name, str):
            vars(target)[name] = value
        else:
            object.__setattr__(target, name, value)

    def build(self, attributes: Mapping[str, Any], unset: Collection[str] = ()) -> Any:
        """Returns an instance with these attributes, without validation. See ``fill``."""
        kind: Any = self._kind()
        self.fill(new := kind.__new__(kind), attributes, unset)
        # A call has no step at which to refuse: its entry may already be committed.
        for name, field in self.fields.items():
            if name in attributes or name in unset or field.default is None or name in self._varying_defaults:
                continue
            if self.has_varying_default(new, name):
                text = "%s.%s is new, and its default differs each time, so nodes diverge"
                logger.error(text + ": give it a constant default", kind.__qualname__, name)
        return new

    def construct(self, values: Mapping[str, Any]) -> Any:
        """Returns a new instance, with the defaults, conversions and checks of the generated constructor.

        Unlike that constructor, this accepts a value for any field. A hand-written one may not take fields at all.
        """
        if not self.is_record:
            return self.build(values)
        if not self.is_fillable:
            return self.kind(**values)
        self._initialize(new := self.kind.__new__(self.kind), values)
        if post_init := getattr(new, self.post_init_name, None):
            post_init()
        return new

    def _initialize(self, target: Any, values: Mapping[str, Any]) -> None:
        for name, field in self.fields.items():
            if name in values:
                object.__setattr__(target, name, self._convert(target, name, values[name]))
            elif field.default is not None:
                object.__setattr__(target, name, self._convert(target, name, field.default(target)))

    def _convert(self, target: Any, name: str, value: Any) -> Any:
        return value

    def build_all(self, columns: Mapping[str, list[Any]]) -> list[Any]:
        """The same as ``build`` for many instances, given a column for each field and for ``given_slot``."""
        if not self.is_fillable:
            return self._build_each(columns)
        # Python sizes instances by the first ones of their class, so one must be complete before the others exist.
        first = self.build({name: column[0] for name, column in columns.items()})
        kind, count = self.kind, max(map(len, columns.values()))
        others = [*map(kind.__new__, [kind] * (count - 1))]
        assign = setattr if kind.__setattr__ is object.__setattr__ else object.__setattr__  # The first is faster.
        for name in (*self.fields, *self.internals):
            deque(map(assign, others, repeat(name), columns[name][1:] if name in columns else repeat(None)), maxlen=0)
        return [first, *others]

    def _build_each(self, columns: Mapping[str, list[Any]]) -> list[Any]:
        return [self.build(dict(zip(columns, row, strict=True))) for row in zip(*columns.values(), strict=True)]

    def fill(self, target: Any, attributes: Mapping[str, Any], unset: Collection[str] = ()) -> None:
        """Sets the attributes of an empty instance. Other fields get their defaults, except those in ``unset``."""
        fields = self.fields
        assign: Any = self.assign if self.is_model and self.has_shadowed_fields else object.__setattr__
        for name, field in fields.items():
            if name in attributes:
                assign(target, name, attributes[name])
            elif field.default is not None and name not in unset:
                assign(target, name, field.default(target))
        for name, value in attributes.items():
            if name not in fields and name not in self.internals:
                assign(target, name, value)

    def default_for(self, target: Any, name: str) -> Any:
        """Returns the default of a field that a stored record lacks."""
        make: Any = self.fields[name].default
        return make(target)

    def has_varying_default(self, target: Any, name: str) -> bool:
        """Returns whether two defaults of a compared field differ in their contents, as those of ``uuid4`` do."""
        if name not in self._varying_defaults:
            varies = False
            first = self.default_for(target, name)
            with suppress(Exception):  # The user's ``__eq__`` or ``__repr__`` must not fail a restore.
                text = repr(first)
                second = self.default_for(target, name)
                # Objects without ``__eq__`` are always unequal, and their text may differ only in an address.
                varies = bool(first != second) and text != repr(second) and " at 0x" not in text
            self._varying_defaults[name] = varies and name not in self.uncompared
        return self._varying_defaults[name]

    def take_outdated(self, target: Any, state: dict[str, Any]) -> tuple[dict[str, Any], dict[str, Any]] | None:
        """Prepares an instance for ``fill`` if the library's ``__setstate__`` gave it a different version's state.

        Returns:
            The stored attributes and the stored internals; None if the state is up to date.
        """
        return None if state.keys() == self.fields.keys() else (state, {})


def _guards_dictionary(member: Any) -> bool:
    """Returns False for a slot, and for a setter that uses a different attribute, as one added by an upgrade does."""
    setter = getattr(type(member), "__set__", None)
    if setter is None or type(member) in (MemberDescriptorType, GetSetDescriptorType):
        return False
    is_property = type(member) is property and member.fset is not None
    if is_property:
        setter = member.fset
    used_names = names_in(setter)
    if "__dict__" in used_names or "vars" in used_names:
        return True
    return not is_property and "setattr" not in used_names
