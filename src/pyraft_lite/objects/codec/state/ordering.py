"""Sorts the elements of a set, in chunks, so that all nodes encode it alike."""

from collections import deque
from collections.abc import Iterable, Iterator
from heapq import merge
from itertools import islice
from typing import Any

from pyraft_lite.objects.codec.records import attributes_of, info_of
from pyraft_lite.objects.codec.standard import SCALARS

CHUNK = 1000
"""Items of a container that are handled together. Other threads run in between, and little memory is needed."""

_CONTAINERS = (list, dict, set, deque)


def chunks_of(values: Iterable[Any]) -> Iterator[list[Any]]:
    """Other threads can run between two chunks, but not while C code handles a million values."""
    rest = iter(values)
    while chunk := [*islice(rest, CHUNK)]:
        yield chunk


def in_order(values: set[Any] | frozenset[Any]) -> list[Any]:
    """Returns the elements of a set in an order that is the same on all nodes."""
    if len(values) <= CHUNK and {*map(type, values)} == {str}:  # Common, and merging would take most of the time.
        return sorted(values)
    kinds = {kind for chunk in chunks_of(values) for kind in {*map(type, chunk)}}
    key = None if len(kinds) == 1 and kinds.issubset(SCALARS) else _text_of
    return [*merge(*(sorted(chunk, key=key) for chunk in chunks_of(values)), key=key)]


def _text_of(value: Any, levels: int = 3) -> str:
    """Returns a text by which elements are sorted. It does not go deep, since they may refer to each other."""
    kind: Any = type(value)
    parts: Iterable[Any]
    if isinstance(value, tuple | frozenset):
        parts = value
    elif _sorts_by_attributes(value):
        parts = attributes_of(value).values()
    elif kind is int and value.bit_length() > 14_000:  # ``repr`` has a limit of 4,300 digits.
        return hex(value)
    else:
        return kind.__name__ if isinstance(value, _CONTAINERS) else repr(value)
    texts = [_text_of(each, levels - 1) for each in parts] if levels else []
    return f"{kind.__name__}{sorted(texts) if isinstance(value, frozenset) else texts}"


def _sorts_by_attributes(value: object) -> bool:
    """Returns whether an element of a set is sorted by its attributes, rather than by its ``repr``.

    The answer decides the order of the elements in snapshots and calls, so it is part of the format and must not
    change. That also holds for the special case of an element that is a class, not an instance.
    """
    if isinstance(value, type):
        return info_of(value).lists_fields and info_of(value).is_fillable
    return info_of(type(value)).lists_fields or type(value).__repr__ is object.__repr__
