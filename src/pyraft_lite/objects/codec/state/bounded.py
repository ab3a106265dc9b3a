"""Encodes one value of a live state for a check, with bounded work and without running default factories."""

from collections.abc import Sized
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from pyraft_lite.objects.codec.classes import Names
from pyraft_lite.objects.codec.state.encoder import Encoder

BYTES_PER_UNIT = 1024


class InconclusiveError(Exception):
    """A check would cost too much, could affect the program, or could fail for a reason of its own."""


@dataclass
class Budget:
    """The work that is left. An object, an item, and ``BYTES_PER_UNIT`` bytes each count as one unit."""

    units: int

    def spend(self, units: int) -> None:
        """Raises InconclusiveError, and spends nothing, if too few units are left."""
        if units > self.units:
            raise InconclusiveError
        self.units -= units


class BoundedEncoder(Encoder):
    """Raises InconclusiveError before it exceeds a budget."""

    def __init__(self, names: Names, budget: Budget, samples: dict[type, object] | None = None) -> None:
        super().__init__(names, samples=samples)
        self._budget = budget

    def _encode(self, value: Any) -> Any:
        self._budget.spend(1 + _size_of(value))
        return super()._encode(value)

    def _finish(self, encoded: Any, *, lists_fields: bool = False) -> tuple[bytes, ...]:
        parts = super()._finish(encoded)
        self._budget.units -= sum(map(len, parts)) // BYTES_PER_UNIT  # Strings do not pass through ``_encode``.
        return parts

    def _add_factories(self, kind: type) -> None: ...


def _size_of(value: Any) -> int:
    kind = type(value)
    with suppress(TypeError, OverflowError):  # A range of addresses, for example, may be too large for ``len``.
        if hasattr(kind, "nbytes"):
            return int(value.nbytes) // BYTES_PER_UNIT
        if issubclass(kind, str | bytes | bytearray):
            return len(value) // BYTES_PER_UNIT
        if issubclass(kind, Sized):
            return len(value)
    return 0
