"""Compares *foreign* objects: those of installed packages, unless they declare fields.

Equal foreign objects need not have equal attributes. A read may fill a cache on one node, and a hash table has a
different order in each process. So two things are compared:

- The *public value*, as far as a common interface reveals it. If it differs, the replicas have diverged.
- The *stored form*, unless the public value is all there is. If it differs, the field is not compared.

For example, the public value of Starlette's ``URL`` is empty. Two nodes are equal until a query reads its ``hostname``
on one of them, which caches the parsed text. From then on, neither a divergence nor equality is reported.
"""

from array import array
from collections.abc import Callable, MutableSequence, Sequence
from datetime import timedelta
from decimal import Decimal
from enum import Enum
from functools import partial
from types import FunctionType, MemberDescriptorType
from typing import Any, NamedTuple
from uuid import UUID

from fastcrc import crc64

from pyraft_lite.objects.codec.adapters.model import is_wrapper
from pyraft_lite.objects.codec.classes import Names
from pyraft_lite.objects.codec.libraries import is_third_party, package_of
from pyraft_lite.objects.codec.records import attributes_of, info_of
from pyraft_lite.objects.codec.standard import LEAVES, MAPPINGS, SEQUENCES
from pyraft_lite.objects.codec.state.bounded import BoundedEncoder, Budget

UNITS_PER_SLICE = 20_000
"""The ``Budget`` for the stored forms in one slice of a field."""

_BASES: dict[type, Callable[[Any], Sequence[Any]]] = {
    **{kind: kind.__getnewargs__ for kind in (str, bytes, int, float)},
    **{kind: LEAVES[kind][0] for kind in (timedelta, UUID)},
    Decimal: lambda value: [Decimal.__str__(value)],
}


class PublicValue(NamedTuple):
    """How to read the public value of a class's instances.

    Attributes:
        parts: Returns it, except for the items of a container.
        container: The standard container as which the items are read.
        is_complete: The stored form adds nothing.
    """

    parts: Callable[[Any], Sequence[Any]] = lambda _: ()
    container: type | None = None
    is_complete: bool = False


def is_foreign(kind: type, root: type) -> bool:
    """Returns whether the instances of a class are foreign to the program of the replicated class ``root``."""
    if kind is array:
        return True
    if info_of(kind).fields or info_of(kind).is_record or kind in LEAVES or is_wrapper(kind):
        return False
    return not issubclass(kind, type | Enum) and is_third_party(kind, root)


def public_value_of(kind: Any) -> PublicValue:
    """Returns how to read a foreign class, by interfaces whose reads have no effects."""
    package = package_of(kind)
    if kind is array:
        return PublicValue(lambda value: [value.typecode, value.tobytes()], is_complete=True)
    if package == "numpy" and hasattr(kind, "tobytes"):
        return PublicValue(_read_array, is_complete=not kind.__dictoffset__)
    if hasattr(kind, "isoformat"):
        return PublicValue(_read_time, is_complete=package in ("arrow", "pandas", "pendulum"))
    if (package, kind.__name__) == ("pendulum", "Duration"):
        return PublicValue(lambda value: [value.years, value.months, value.total_seconds()], is_complete=True)
    is_sorted = package == "sortedcontainers"
    for base in kind.__mro__:
        if base in _BASES:
            has_attributes = kind.__dictoffset__ or kind.__basicsize__ > base.__basicsize__
            return PublicValue(_BASES[base], is_complete=not has_attributes)
        if base in SEQUENCES or base in MAPPINGS:
            return PublicValue(container=base, is_complete=is_sorted)
    if issubclass(kind, MutableSequence):
        return PublicValue(container=list, is_complete=is_sorted)
    if is_sorted:  # The order of a SortedSet's elements with equal keys depends on their hashes.
        return PublicValue(container=set, is_complete=True)
    if kind.__hash__ not in (None, object.__hash__):
        return PublicValue(partial(_read_public_scalars, kind))
    return PublicValue()


def _read_time(value: Any) -> list[Any]:
    zone = getattr(value, "tzinfo", None)
    name = getattr(zone, "key", None)
    return [value.isoformat(), None if name == "UTC" else name]  # UTC may come back as a different class.


def _read_array(value: Any) -> list[Any]:
    has_only_values = value.dtype.kind in "biufcmMSU"  # Others have pointers or padding.
    return [value.dtype.str, value.shape, value.tobytes() if has_only_values else value.tolist()]


def _read_public_scalars(kind: type, value: object) -> list[Any]:
    """Reads an object that is hashed by value, such as an id or an amount of money."""
    found = []
    for name, each in sorted(attributes_of(value).items()):
        member = getattr(kind, name, None)
        is_computed = hasattr(member, "__get__") and type(member) is not MemberDescriptorType
        if type(each) in _BASES and not name.startswith("_") and not is_computed:
            found += [name, each]
    return found


class StoredForms:
    """The checksum of the stored forms in one field. Its work does not count as cost, since nodes may differ in it.

    Attributes:
        checksum: None if the field has needed none.
        is_complete: No object was too large, or could not be encoded.
    """

    def __init__(self, root: object) -> None:
        self.checksum: int | None = None
        self.is_complete = True
        self._root, self._names = root, Names(type(root))
        self._budget = Budget(UNITS_PER_SLICE)

    def start_slice(self) -> None:
        self._budget.units = UNITS_PER_SLICE

    def add(self, value: object) -> None:
        if not self.is_complete:
            return
        try:
            self.checksum = crc64.xz(stored_form_of(value, self._root, self._names, self._budget), self.checksum or 0)
        except Exception:  # The status says that the field is not compared.
            self.checksum, self.is_complete = 0, False


def stored_form_of(value: object, root: object, names: Names, budget: Budget) -> bytes:
    """Returns the encoding of a value, in which ``root`` is only a reference."""
    return b"".join(_FormEncoder(names, budget, root).encode(value))


class _FormEncoder(BoundedEncoder):
    def __init__(self, names: Names, budget: Budget, root: object) -> None:
        super().__init__(names, budget)
        self._root = root

    def _encode(self, value: Any) -> Any:
        return [] if value is self._root else super()._encode(value)

    def _function(self, value: FunctionType) -> list[Any]:
        return [value.__qualname__]
