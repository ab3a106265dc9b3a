"""The part of the state's encoding that is data. It carries the attributes of exceptions to clients.

The decoder imports nothing, and calls no function or constructor that the data names, except those of standard data
types. It is no sandbox: it still runs hooks of imported classes, such as ``__new__``, ``__setstate__`` and
``__hash__``, on attributes that the data chooses. Exceptions may hold any such object, so a client trusts its nodes.
"""

import re
from collections import defaultdict
from collections.abc import Sequence
from datetime import timedelta, tzinfo
from functools import partial
from types import FunctionType
from typing import Any, NoReturn

from pyraft_lite.objects.codec.adapters.base import ClassInfo
from pyraft_lite.objects.codec.records import has_only_attributes
from pyraft_lite.objects.codec.standard import SCALARS
from pyraft_lite.objects.codec.state.decoder import Decoder
from pyraft_lite.objects.codec.state.encoder import OPAQUE, Encoder
from pyraft_lite.objects.codec.state.reduction import Reducer, is_data_type, reduce_data

_HOLDERS = (partial, defaultdict, slice)
"""Data types that only keep their arguments. Others use them: ``dict(x)`` calls ``x.keys``, for example."""

_INERT = (*SCALARS, tuple, dict)


class DataEncoder(Encoder):
    """Encodes the values that :class:`DataDecoder` accepts. Responses store these bytes, so they must not change."""

    def _is_stored_by_attributes(self, value: object) -> bool:
        return has_only_attributes(value)

    def _reducer_for(self, kind: type) -> Reducer:
        return reduce_data

    def _class(self, kind: type) -> list[Any]:
        return self._named(kind)

    def _note_undeclared(self, info: ClassInfo, value: object) -> None: ...


class DataDecoder(Decoder):
    """Raises TypeError for a form that :class:`DataEncoder` does not write."""

    def _find(self, module: str | None, name: str) -> Any:
        found = self._names.find(module, name)
        if not isinstance(found, type | FunctionType):
            raise TypeError(f"{name} is neither a class nor a function")
        return found

    def _call(self, build: Any, args: Sequence[Any]) -> Any:
        is_known = build is re.compile or build in OPAQUE or (isinstance(build, type) and is_data_type(build))
        if not is_known or type(args) is not tuple:
            raise TypeError("it is not a data type")
        if build not in _HOLDERS and not all(type(x) in _INERT or isinstance(x, timedelta | tzinfo) for x in args):
            raise TypeError("its arguments are not data")
        return super()._call(build, args)

    def _new(self, kind: Any, args: Sequence[Any]) -> Any:
        if not isinstance(kind, type) or type(args) is not tuple:
            raise TypeError("it is not a class")
        declares_arguments = hasattr(kind, "__getnewargs__") or hasattr(kind, "__getnewargs_ex__")
        if args and not (declares_arguments or issubclass(kind, BaseException)):  # Such as ``map(function, items)``.
            raise TypeError("it takes no arguments")
        return super()._new(kind, args)

    def _set_state_with(self, setter: Any, target: Any, state: Any) -> None:
        raise TypeError("its state needs a function")

    def _replace(self, build: Any, error: Exception) -> NoReturn:
        raise error

    def _factory(self, kind: type | None, name: str, depth: int) -> Any:
        if not isinstance(kind, type):  # The factories of the replicated class would need its constructor.
            raise TypeError("it is not a class")
        return super()._factory(kind, name, depth)
