"""The locks by which the workers of a node choose their host. The system releases those of a process that dies."""

import os
from collections.abc import Sequence
from contextlib import ExitStack, closing, suppress
from io import FileIO
from pathlib import Path

from grpc_lite.forks import leave_in_children
from pyraft_lite.core.errors import StorageError
from pyraft_lite.objects.hosting.serving import HOW_TO_SHARE
from pyraft_lite.objects.hosting.workers.board import PUBLISHING, Board, Field
from pyraft_lite.program.portable import fcntl
from pyraft_lite.storage.files import make_directory

_MAX_TEXT = 4096

_RELOADER_VARIABLES = "WERKZEUG_RUN_MAIN", "RUN_MAIN"
"""Flask's and Django's reloaders set these in the child process that they restart after each edit."""


class Roster:
    """One worker's membership. It uses these files:

    - ``node`` describes the node. A worker locks it while it joins.
    - ``successor`` describes it with the class that a reload has introduced since, if any.
    - ``candidates`` has a shared lock from each worker that can be the host.
    - ``host`` is locked by the host.
    - ``failure`` says why the latest host has given up.

    Args:
        node: Describes the node.
        predecessors: Describe it with each class from which this worker's class can be an upgrade.

    Raises:
        StorageError: Running workers use the directory for a different node.
        OSError: The files cannot be created.
    """

    def __init__(self, directory: Path, node: str, predecessors: Sequence[str] = ()) -> None:
        self._folder = directory / "workers"
        make_directory(self._folder)
        with ExitStack() as opened, self._open("node") as description, self._open("successor") as successor:
            fcntl.flock(description, fcntl.LOCK_EX)
            self._host = opened.enter_context(self._open("host"))
            self._candidates = opened.enter_context(self._open("candidates"))
            self._failure = opened.enter_context(self._open("failure", is_lock=False))
            self.board = opened.enter_context(closing(Board(self._folder / "board")))
            if not self.has_candidates():
                self.board.clear_fields()
                _write(description, node)
                _write(successor, "")
            elif _read(description) != node:
                latest = _read(successor) or _read(description)
                if latest != node and latest not in predecessors:
                    raise StorageError(f"{directory} is in use by a node of {latest}, not of {node}; {HOW_TO_SHARE}")
                _write(successor, node)
            fcntl.flock(self._candidates, fcntl.LOCK_SH)
            self._arrival = self.board[Field.ARRIVALS] + 1
            self.board[Field.ARRIVALS] = self._arrival
            self._is_reloaded = any(os.environ.get(name) == "true" for name in _RELOADER_VARIABLES)
            if self._is_reloaded and not self.board[Field.HAS_RELOADER]:  # Its parent is about to stop hosting.
                self.board[Field.HAS_RELOADER] = True
                self.board[Field.IS_SERVING] = False
            self._files = opened.pop_all()

    def _open(self, name: str, *, is_lock: bool = True) -> FileIO:
        file = FileIO(os.open(self._folder / name, os.O_RDWR | os.O_CREAT, 0o600), "r+")
        if is_lock:
            leave_in_children(file)
        return file

    def close(self) -> None:
        self._files.close()

    @property
    def newer_workers(self) -> int:
        """How many workers have joined after this one. Some may have left again."""
        return self.board[Field.ARRIVALS] - self._arrival

    @property
    def is_outdated(self) -> bool:
        """This worker may be the parent process of a reloader, whose commands would never follow an edit."""
        return bool(self.board[Field.HAS_RELOADER]) and not self._is_reloaded

    def has_host(self) -> bool:
        """Returns whether a different worker is the host."""
        return _is_locked(self._host, against=fcntl.LOCK_SH)

    def has_candidates(self) -> bool:
        """Returns whether any worker can be the host. This one must not be a candidate."""
        return not self._candidates.closed and _is_locked(self._candidates, against=fcntl.LOCK_EX)

    def try_to_host(self) -> bool:
        """Returns whether this worker has become the host."""
        if not _try_lock(self._host, fcntl.LOCK_EX):
            return False
        self.board[Field.IS_SERVING] = False
        return True

    def announce_serving(self, *, is_publishing: bool = False) -> None:
        self.failure = ""
        if is_publishing:
            self.board[Field.IS_SERVING] = PUBLISHING
        else:
            self.board[Field.IS_SERVING] = True
        self.board[Field.IS_WANTED] = False

    def stop_hosting(self) -> None:
        self.board[Field.IS_SERVING] = False
        fcntl.flock(self._host, fcntl.LOCK_UN)

    def withdraw(self) -> None:
        """Says that this worker will never be the host again."""
        fcntl.flock(self._candidates, fcntl.LOCK_UN)

    @property
    def failure(self) -> str:
        """Why the latest host could not run the node, or ""."""
        if self._failure.closed:
            return ""
        return _read(self._failure)

    @failure.setter
    def failure(self, text: str) -> None:
        with suppress(OSError):  # The disk is full. The host's log has the same text.
            _write(self._failure, text)


def _try_lock(file: FileIO, kind: int) -> bool:
    try:
        fcntl.flock(file, kind | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def _is_locked(file: FileIO, *, against: int) -> bool:
    if not _try_lock(file, against):
        return True
    fcntl.flock(file, fcntl.LOCK_UN)
    return False


def _read(file: FileIO) -> str:
    return os.pread(file.fileno(), _MAX_TEXT, 0).decode(errors="surrogateescape")


def _write(file: FileIO, text: str) -> None:
    file.truncate(os.pwrite(file.fileno(), text.encode(errors="surrogateescape"), 0))
