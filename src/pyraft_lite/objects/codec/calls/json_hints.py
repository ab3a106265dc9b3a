"""Takes annotations apart for the JSON mapping. Unlike forms, the parts keep their constraints and stay annotations."""

from collections import Counter
from collections.abc import Iterable, Mapping
from functools import cached_property
from types import UnionType
from typing import Annotated, Any, NewType, TypeVar, Union, get_args, get_origin

import msgspec
from msgspec.inspect import type_info

from pyraft_lite.objects.codec.calls.annotations import CONCRETE, WRAPPERS
from pyraft_lite.objects.codec.records import info_of
from pyraft_lite.objects.codec.standard import MAPPINGS, SEQUENCES


class Member:
    """A member of a union, or the only member of a different annotation.

    Attributes:
        hint: The annotation, without wrappers and aliases.
        kind: The class of its values.
    """

    def __init__(self, hint: Any, constraints: tuple[msgspec.Meta, ...]) -> None:
        origin = get_origin(hint) or hint
        self.hint, self.constraints = hint, constraints
        self.kind: Any = CONCRETE.get(origin, origin)

    def constrain(self, hint: Any) -> Any:
        """Returns an annotation with the constraints of this member."""
        return Annotated[hint, *self.constraints] if self.constraints else hint

    @cached_property
    def is_fixed(self) -> bool:
        """It is a tuple with one annotation for each item."""
        return self.kind is tuple and ... not in getattr(self.hint, "__args__", [...])

    @cached_property
    def items(self) -> tuple[Any, ...]:
        """The annotations of a sequence's items, or of a mapping's keys and values."""
        arguments = get_args(self.hint)
        if self.is_fixed:
            return arguments
        padded = (*(arguments or (Any,)), int if self.kind is Counter else Any)
        return padded[: 2 if self.kind in MAPPINGS else self.kind in SEQUENCES]

    @cached_property
    def record(self) -> Any:
        """msgspec's description of a record, named tuple or ``TypedDict``; None for other classes."""
        if self.items:
            return None
        described = type_info(self.hint)
        return described if hasattr(described, "fields") else None

    @cached_property
    def fields(self) -> dict[str, Any]:
        """The annotations of a record's fields, with the arguments of a generic class filled in."""
        return _bound_fields(self.hint)

    @cached_property
    def required(self) -> list[str]:
        """The keys that a record needs as an argument."""
        info = info_of(self.kind)
        computed = info.fields.keys() - info.parameters.keys()
        return [field.encode_name for field in self.record.fields if field.required and field.name not in computed]


def members_of(hint: Any, constraints: tuple[msgspec.Meta, ...] = ()) -> list[Member]:
    """Returns the members of an annotation."""
    origin, arguments = get_origin(hint) or hint, get_args(hint)
    if origin in WRAPPERS or getattr(origin, "_name", "") == "ReadOnly":
        added = (each for each in arguments[1:] if isinstance(each, msgspec.Meta))
        return members_of(arguments[0] if arguments else Any, (*added, *constraints))
    if origin in (Union, UnionType):
        members = [member for each in arguments for member in members_of(each, constraints)]
        return [member for member in members if member.hint is Any] or members
    if isinstance(hint, TypeVar):
        return members_of(hint.__bound__ or Any, constraints)
    if isinstance(hint, NewType):
        return members_of(hint.__supertype__, constraints)
    if type(origin).__name__ == "TypeAliasType":
        variables = dict(zip(origin.__type_params__, arguments, strict=False))
        return members_of(_substitute(origin.__value__, variables), constraints)
    return [Member(hint, () if hint in (type(None), msgspec.UnsetType) else constraints)]


def union_of(hints: Iterable[Any]) -> Any:
    """Returns the union of annotations."""
    return Union[*hints]


def _substitute(hint: Any, variables: Mapping[Any, Any]) -> Any:
    if isinstance(hint, TypeVar):
        return variables.get(hint, hint)
    parameters = getattr(hint, "__parameters__", ()) if get_origin(hint) else ()
    return hint[tuple(variables.get(each, each) for each in parameters)] if parameters else hint


def _bound_fields(hint: Any) -> dict[str, Any]:
    """Returns the annotations of the fields of a class. Each base class binds its type variables separately."""
    kind = get_origin(hint) or hint
    hints = info_of(kind).input_hints()
    for base in reversed(vars(kind).get("__orig_bases__", kind.__bases__)):
        if isinstance(parent := get_origin(base) or base, type) and hasattr(parent, "__parameters__"):
            declared = info_of(parent).input_hints()
            hints |= {name: each for name, each in _bound_fields(base).items() if hints.get(name) == declared[name]}
    variables = dict(zip(getattr(kind, "__parameters__", ()), get_args(hint), strict=False))
    return {name: _substitute(each, variables) for name, each in hints.items()}
