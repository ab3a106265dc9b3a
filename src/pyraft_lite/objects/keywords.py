"""The keyword arguments of :meth:`Replicated.node` and :func:`~pyraft_lite.serve`."""

from collections.abc import Awaitable, Callable, Iterable
from datetime import timedelta
from inspect import isasyncgenfunction, iscoroutinefunction, isgeneratorfunction, signature, unwrap
from os import PathLike
from threading import Event
from typing import Any, TypedDict

import durationpy

from grpc_lite.durations import in_seconds

Duration = float | timedelta | str
type AsyncWork[S] = Callable[[S, int], Awaitable[object]]
type BlockingWork[S] = Callable[[type[S], int, Event], object]
type Work[S] = AsyncWork[S] | BlockingWork[S]

MAX_VERSION_LENGTH = 100


def to_seconds(duration: Duration) -> float:
    """Converts a timeout, which may be a timedelta or a text such as ``"1.5s"``."""
    return in_seconds(durationpy.from_str(duration) if isinstance(duration, str) else duration)


def is_async(work: Work[Any]) -> bool:
    """Returns whether an ``on_leader`` function runs on an event loop, as opposed to a thread."""
    return iscoroutinefunction(work) or iscoroutinefunction(type(work).__call__)


def check_keywords(on_leader: Work[Any] | None, version: str | None) -> None:
    """Raises TypeError or ValueError at the start, so that a mistake does not wait for the node's election."""
    if not isinstance(version, str | None):
        raise TypeError(f"invalid version={version!r:.100}: want a string, such as '1.4.2'")
    if version and (len(version) > MAX_VERSION_LENGTH or not version.isprintable()):
        raise ValueError(f"invalid version={version!r:.100}: want at most {MAX_VERSION_LENGTH} printable characters")
    if on_leader is not None:
        problem = f"invalid on_leader={on_leader!r}: want `async def work(app, token)` or `def work(app, token, stop)`"
        if not callable(on_leader):
            raise TypeError(problem)
        arguments = ["app", "token"]
        if not is_async(on_leader):
            if isgeneratorfunction(on_leader) or isasyncgenfunction(on_leader):
                raise TypeError(f"{problem}: it must not yield")
            if iscoroutinefunction(unwrap(on_leader)):
                raise TypeError(f"{problem}: its decorator must return a coroutine function")
            arguments.append("stop")
        try:
            signature(on_leader, follow_wrapped=False).bind(*arguments)
        except TypeError as error:
            raise TypeError(f"{problem}: it cannot be called with ({', '.join(arguments)}): {error}") from None


class NodeKeywords(TypedDict, total=False):
    """The command-line flags of a node, as keyword arguments of :meth:`.Replicated.node`.

    ``docs/classes/api.md`` describes each flag. None selects the default.
    """

    id: str | None
    bootstrap: bool | None
    join: str | Iterable[str] | None
    nonvoter: bool | None
    restore: str | PathLike[str] | None
    listen: str | None
    http_address: str | None
    exit_on_shutdown: bool | None
    heartbeat_timeout: Duration | None
    election_timeout: Duration | None
    leader_lease_timeout: Duration | None
    commit_timeout: Duration | None
    snapshot_interval: Duration | None
    snapshot_threshold: int | str | None
    trailing_logs: int | str | None
    max_append_entries: int | str | None
    state_checks: str | None
    max_command_time: Duration | None
    history: Duration | None
    grpc_engine: str | None
    tls_secret_file: str | PathLike[str] | None
    tls_cert: str | PathLike[str] | None
    tls_key: str | PathLike[str] | None
    tls_ca: str | PathLike[str] | None
    tls_mode: str | None
    tls_server_name: str | None
    tls_peer_names: str | Iterable[str] | None
    tls_admin_names: str | Iterable[str] | None
