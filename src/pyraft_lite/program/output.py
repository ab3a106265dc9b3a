"""Standard output and error streams that neither block nor crash a program, if they cannot be written."""

import atexit
import errno
import io
import logging
import os
import select
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from typing import Any, TextIO

logger = logging.getLogger("node")

MAX_WAITING = 1024 * 1024
"""Bytes that wait for a reader. Further output is dropped."""

LAST_WORDS = 1.0
"""Seconds that the reader has for the rest when the process ends."""

_WRITE_ERRORS = errno.ENOSPC, errno.EDQUOT, errno.EFBIG, errno.EIO, errno.EBADF


@contextmanager
def reporting_write_errors() -> Iterator[None]:
    """Exits with one line if the standard output cannot be written. The block must report the errors of other files.

    A closed pipe is left to click, which exits quietly.
    """
    try:
        yield
    except OSError as error:
        if error.errno not in _WRITE_ERRORS or error.filename is not None:
            raise
        sys.stdout = None  # Python would flush it again at exit, and print a second error.
        sys.exit(f"cannot write to stdout: {error.strerror}")


def require_stdout() -> None:
    """Exits with one line if the standard output is closed, in which case Python would discard all output."""
    if sys.stdout is None:
        sys.exit("cannot write to stdout: it is closed")


def write_in_background() -> None:
    """Replaces ``sys.stdout`` and ``sys.stderr``: a terminal, pipe or disk that hangs must not stop a node."""
    for name in ("stdout", "stderr"):
        stream: TextIO | None = getattr(sys, name)
        if stream is not None:
            stream.flush()
            file = io.BufferedWriter(BackgroundFile(stream.fileno()))
            setattr(sys, name, io.TextIOWrapper(file, stream.encoding, stream.errors, line_buffering=True))
            for handler in logging.root.handlers:
                if isinstance(handler, logging.StreamHandler) and handler.stream is stream:
                    handler.setStream(getattr(sys, name))


class BackgroundFile(io.RawIOBase):
    """Writes to an open file, given by its descriptor, on a thread of its own."""

    def __init__(self, number: int) -> None:
        self._number = number
        self._waiting = bytearray()
        self._writing = False
        self._lost = 0
        self._changed = threading.Condition()
        self._process = os.getpid()
        threading.Thread(target=self._run, name="output", daemon=True).start()
        atexit.register(self._finish)

    def writable(self) -> bool:
        return True

    def fileno(self) -> int:
        return self._number

    def isatty(self) -> bool:
        return os.isatty(self._number)

    def write(self, data: Any, /) -> int:
        """Queues data. Never blocks, except in a forked process, which has no thread for it."""
        chunk = bytes(data)
        if os.getpid() != self._process:
            self._write(chunk)
            return len(chunk)
        with self._changed:
            if len(self._waiting) < MAX_WAITING:
                self._waiting += chunk
                self._changed.notify_all()
            else:
                self._lost += len(chunk)
        return len(chunk)

    def _finish(self) -> None:
        with self._changed:
            self._changed.wait_for(lambda: not (self._waiting or self._writing), LAST_WORDS)

    def _run(self) -> None:
        while True:
            with self._changed:
                self._writing = False
                self._changed.notify_all()
                self._changed.wait_for(lambda: self._waiting)
                chunk, self._waiting = self._waiting, bytearray()
                lost, self._lost = self._lost, 0
                self._writing = True
            self._write(chunk)
            if lost:
                logger.warning("%d bytes of output were dropped, because the reader stalled", lost)

    def _write(self, chunk: bytes | bytearray) -> None:
        rest = memoryview(chunk)
        while rest:
            try:
                rest = rest[os.write(self._number, rest) :]
            except BlockingIOError:  # Another process that shares the file has made it non-blocking.
                select.select([], [self._number], [])
            except OSError:  # The reader has gone, or the disk is full: this was the place to say so.
                return


def format_time(time: float) -> str:
    """Formats a Unix time in UTC, such as 2026-03-01T19:02:11.482Z."""
    return datetime.fromtimestamp(time, UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")
