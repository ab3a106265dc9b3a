"""Keeps the file ``code``, which tells a node after a crash whether different code has run its commands (G16).

The file identifies the last code whose state was confirmed on this node. It exists while the node runs, and a clean
stop deletes it, since the last snapshot then has all results.
"""

import asyncio
import logging
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path

from pyraft_lite.node.node import Node
from pyraft_lite.objects.replica.checks.comparison import Comparison
from pyraft_lite.objects.replica.checks.imports import digest_of_imports
from pyraft_lite.program.own_threads import in_own_thread
from pyraft_lite.storage.files import rename, write_file

logger = logging.getLogger("node")


class CodeRecord:
    """Sets ``Comparison.has_new_code``, so create it before the replay starts."""

    def __init__(self, directory: Path, comparison: Comparison) -> None:
        self._file = directory.absolute() / "code"
        self._comparison = comparison
        imports = digest_of_imports(type(comparison.machine.state))
        self._content = f"{comparison.release:016x} {imports:016x} {comparison.version}\n".encode()
        self._storing = asyncio.Lock()
        self._is_stored = False
        self._has_warned = False
        with suppress(OSError):  # If the directory is unusable, the node's start says why.
            self._is_stored = self._file.read_bytes() == self._content
            comparison.has_new_code = not self._is_stored and comparison.mode == "repair"

    async def store(self) -> None:
        """Records the current code, unless its state awaits confirmation. A leader calls it before any command.

        The loop of the state checks calls it too, and so retries a failed write in the background.
        """
        async with self._storing:
            if self._is_stored or self._comparison.has_new_code:
                return
            try:
                await in_own_thread(self._write)
            except OSError as error:  # A node with a full disk must still answer queries.
                if not self._has_warned:
                    logger.warning("could not write %s, retrying: %s", self._file, error)
                self._has_warned = True
            else:
                self._is_stored = True

    def _write(self) -> None:
        unfinished = self._file.with_suffix(".tmp")
        write_file(unfinished, [self._content])
        rename(unfinished, self._file)

    @asynccontextmanager
    async def kept_while_running(self, node: Node) -> AsyncIterator[None]:
        """Deletes the file after the block, if the node has stopped with a snapshot of all its commands."""
        yield
        snapshot = node.raft.internal.latest_snapshot
        if snapshot is not None and snapshot.index >= self._comparison.last_command and not node.raft.failure:
            with suppress(OSError):  # The next start then treats the stop as a crash.
                self._file.unlink()
