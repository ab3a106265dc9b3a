"""The hooks through which live modules reach :mod:`pyraft_lite.deprecated`.

That package imports the library, so the library must not import it. Each hook loads it only when a program uses a
deprecated module, name or signature.
"""

from collections.abc import Callable, Iterator
from functools import wraps
from importlib import import_module
from importlib.machinery import ModuleSpec
from inspect import signature
from typing import Any, BinaryIO, ParamSpec, TypeVar

P = ParamSpec("P")
T = TypeVar("T")


def _load(module: str) -> Any:
    return import_module(f"pyraft_lite.deprecated.{module}")


class MovedModuleFinder:
    """Finds deprecated modules. It is last on ``sys.meta_path``, so it sees only imports that would otherwise fail."""

    @staticmethod
    def find_spec(name: str, _path: object = None, _target: object = None) -> ModuleSpec | None:
        return _load("names").find_module(name) if name.startswith(("pyraft_lite.", "raftexample.")) else None


def deprecated_names(module: str, *names: str) -> Callable[[str], Any]:
    """Returns a module's ``__getattr__``, which provides these deprecated names."""

    def find(name: str) -> Any:
        if name in names:
            return _load("names").find_name(f"{module}.{name}")
        raise AttributeError(f"module {module!r} has no attribute {name!r}")

    return find


def deprecated_signatures(function: Callable[P, T], marker: type | tuple[()] = ()) -> Callable[P, T]:
    """Passes calls that do not match the signature of ``function`` to its deprecated signatures.

    Args:
        marker: The type of a positional argument that only a deprecated signature has. It is needed if deprecated
            calls also match the current signature.
    """
    current = signature(function)

    @wraps(function)
    def call(*arguments: P.args, **named: P.kwargs) -> T:
        try:
            current.bind(*arguments, **named)
            is_current = not any(isinstance(each, marker) for each in arguments)
        except TypeError:
            is_current = False
        return function(*arguments, **named) if is_current else _load("signatures").call(function, arguments, named)

    return call


class OpenedSnapshot:
    """The file that ``FileSnapshotStore.open`` returns. Unpacking it as ``meta, state`` is deprecated."""

    def __init__(self, meta: object, file: BinaryIO) -> None:
        self._meta = meta
        self._file = file

    def __enter__(self) -> BinaryIO:
        return self._file.__enter__()

    def __exit__(self, *error: Any) -> None:
        self._file.__exit__(*error)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._file, name)

    def __iter__(self) -> Iterator[Any]:
        _load("signatures").warn_of_unpacking()
        return iter((self._meta, self._file))
