"""Hides the differences between Linux, macOS and Windows from the rest of this package."""

import os
import resource
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import IO


def soft_limit(name: str) -> int | None:
    """Returns a resource limit of this process, such as "RLIMIT_NOFILE"; None if there is no limit."""
    limit, _ = resource.getrlimit(getattr(resource, name))
    return None if limit == resource.RLIM_INFINITY else limit


@contextmanager
def private_file(content: bytes) -> Iterator[Path]:
    """Yields a path that only this user can read, for ``ssl``, which loads keys only from files.

    With ``/proc``, the file is in no directory, so even a crash leaves nothing behind. macOS's ``/dev/fd`` is no
    substitute: its files share one offset, so a second reader would find nothing.
    """
    with ExitStack() as opened:
        try:
            file = opened.enter_context(_unnamed_file())
            path = Path(f"/proc/self/fd/{file.fileno()}")
            path.write_bytes(content)
        except OSError:
            directory = opened.enter_context(tempfile.TemporaryDirectory())
            path = Path(directory, "tls")
            path.touch(0o600)
            path.write_bytes(content)
        yield path


def _unnamed_file() -> IO[bytes]:
    try:
        return open(os.memfd_create("tls"), "wb")
    except (AttributeError, OSError):  # Some builds of Python lack it, and a sandbox may deny it.
        return tempfile.TemporaryFile()
