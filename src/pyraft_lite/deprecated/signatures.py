"""The previous signatures of functions that still exist.

Each adapter below declares one such signature after the ``/``, and calls the current function. To add one, list it in
:data:`SIGNATURES`, and decorate the current function with ``_compat.deprecated_signatures``.
"""

from collections.abc import Callable, Mapping, Sequence
from inspect import signature
from typing import Any, TypeAlias

from pyraft_lite.core.messages import SnapshotMeta
from pyraft_lite.deprecated import warn
from pyraft_lite.storage import JournaledStore

Function: TypeAlias = Callable[..., Any]


def _raft(
    init: Function,
    self: Any,
    /,
    config: Any,
    fsm: Any,
    log_store: Any,
    stable_store: Any,
    snapshot_store: Any,
    transport: Any,
) -> None:
    init(self, config, fsm, _one_store(log_store, stable_store), snapshot_store, transport)


def _transport(init: Function, self: Any, /, local: Any, deadlines: Any = None, tls: Any = None) -> None:
    init(self, deadlines, tls)


def _profile(
    init: Function, self: Any, /, *values: Any, ordered_streams: bool = True, clock_drift: float = 0.05, **fields: Any
) -> None:
    init(self, *values, **fields)


def _create_snapshot(
    create: Function, self: Any, /, *, index: int, term: int, configuration: Any, configuration_index: int
) -> Any:
    return create(self, SnapshotMeta("", index, term, configuration, configuration_index, size=0))


def _has_existing_state(function: Function, /, log: Any, stable: Any, snapshots: Any) -> Any:
    return function(_one_store(log, stable), snapshots)


def _bootstrap(function: Function, /, log: Any, stable: Any, snapshots: Any, configuration: Any) -> None:
    function(_one_store(log, stable), snapshots, configuration)


def _recover_two_stores(
    function: Function, /, fsm: Any, log: Any, stable: Any, snapshots: Any, configuration: Any
) -> None:
    function(_one_store(log, stable), snapshots, configuration)


def _recover_with_fsm(function: Function, /, fsm: Any, store: Any, snapshots: Any, configuration: Any) -> None:
    function(store, snapshots, configuration)


def _one_store(log: Any, stable: Any) -> Any:
    """Returns the store for both the log and the hard state. Ignoring a stored vote could elect two leaders."""
    if stable is not log and (not isinstance(stable, JournaledStore) or stable.hard_state().term):
        raise TypeError("separate stores for the log and the hard state are not supported: pass one store")
    return log


SIGNATURES: Mapping[str, Mapping[str, Function]] = {
    "FileSnapshotStore.create": {"0.2.0": _create_snapshot},
    "GrpcTransport.__init__": {"0.2.0": _transport},
    "Profile.__init__": {"0.2.0": _profile},
    "Raft.__init__": {"0.2.0": _raft},
    "bootstrap_cluster": {"0.2.0": _bootstrap},
    "has_existing_state": {"0.2.0": _has_existing_state},
    "recover_cluster": {"0.2.0": _recover_two_stores, "0.4.0": _recover_with_fsm},
}
"""The adapters of each function, by the release that deprecated their signature."""


def call(function: Function, arguments: Sequence[Any], named: Mapping[str, Any]) -> Any:
    """Calls ``function`` through the first adapter that accepts the arguments, and warns."""
    for since, adapter in SIGNATURES[function.__qualname__].items():
        try:
            signature(adapter).bind(function, *arguments, **named)
        except TypeError:
            continue
        current = ", ".join(name for name in signature(function).parameters if name != "self")
        warn(f"this call of {function.__qualname__}", since, f"the arguments {current}", depth=2)
        return adapter(function, *arguments, **named)
    return function(*arguments, **named)  # Raises Python's own TypeError.


def warn_of_unpacking() -> None:
    """Warns that a program unpacks the result of ``FileSnapshotStore.open``."""
    warn("meta, state = FileSnapshotStore.open(id)", "0.2.0", "list() and open(id)", depth=2)
