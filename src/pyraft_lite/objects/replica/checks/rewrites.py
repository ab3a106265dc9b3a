"""Reports that acknowledged data has changed, until an operator deletes the file ``rewritten`` (G16).

A node runs commands with the code that it has, in a replay or as a follower. If the result contradicts the logged
digests, and no node has a better state, a new leader serves it anyway: otherwise a crash would become an outage. All
nodes then agree again, so only the file remembers the change.
"""

import asyncio
import logging
from contextlib import suppress
from pathlib import Path

from grpc_lite import system
from pyraft_lite.program.own_threads import in_own_thread
from pyraft_lite.runtime import Raft
from pyraft_lite.runtime.guard import Difference
from pyraft_lite.storage.files import sync_directory, write_file

POLL_INTERVAL = 0.5
"""Seconds between two checks whether the file still exists."""

_WAY_BACK = 'to undo that, replay the history up to that entry with the old code: see the runbook "Rewritten data"'

logger = logging.getLogger("node")


class Rewrites:
    """Keeps the file of one node.

    Attributes:
        pending: The first rewrite that no operator has acknowledged, or None.
    """

    def __init__(self, raft: Raft, directory: Path) -> None:
        self._raft = raft
        self._file = directory.absolute() / "rewritten"
        self.pending: Difference | None = None
        with suppress(OSError):
            self._report_until_deleted(self._file.read_text("utf-8", "replace").strip(), self._file.stat().st_mtime)

    async def record(self, contradiction: str, last_command: int) -> None:
        """Records that this leader keeps such a state. Call it before the leader admits a command.

        The message names the index of the last command, because a snapshot at any later one may be rewritten.
        """
        text = f"{contradiction} up to entry {last_command}"
        if self.pending is not None:  # A recovery has to start at the first rewrite.
            logger.error("this node has rewritten acknowledged data again: %s", text)
            return
        try:
            await in_own_thread(self._write, text)
        except OSError as error:
            logger.warning("could not write %s: %s", self._file, error)
            self._report(text, system.unix_time(), f"restart {self._raft.id}")
        else:
            self._report_until_deleted(text, system.unix_time())

    def _write(self, text: str) -> None:
        write_file(self._file, [f"{text}\n".encode()])
        sync_directory(self._file.parent)

    def _report(self, text: str, time: float, acknowledgement: str) -> None:
        steps = f"{_WAY_BACK}; to accept it, {acknowledgement}"
        self.pending = Difference(time, (), 0, 0, (), text, resolution="the cluster serves the result", obstacle=steps)
        logger.error("this node has rewritten acknowledged data: %s; %s", text, steps)

    def _report_until_deleted(self, text: str, time: float) -> None:
        self._report(text, time, f"delete {self._file} on {self._raft.id}")
        self._raft.supervise("waiting for the acknowledgement of a rewrite", self._wait_for_deletion())

    async def _wait_for_deletion(self) -> None:
        while self.pending is not None:
            await asyncio.sleep(POLL_INTERVAL)
            with suppress(OSError):
                if not await in_own_thread(self._file.exists):
                    self.pending = None
        logger.info("the rewritten data is accepted, since %s was deleted", self._file)
