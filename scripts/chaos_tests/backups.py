"""Backups that are taken regardless of faults."""

import asyncio
from collections.abc import Callable
from pathlib import Path
from random import Random

from pyraft_lite.sim import Violation
from scripts.chaos_tests.machines import Cluster

INTERVAL = 3.0
"""The longest time between two backups, in seconds."""


class Backups:
    """Takes backups and counts them. A backup may fail, but not crash, hang or leave a file."""

    def __init__(self) -> None:
        self._taken = self._failed = 0

    def counts(self) -> dict[str, int]:
        """Returns the figures for the summary."""
        return {"backups": self._taken, "failed backups": self._failed}

    async def take(self, cluster: Cluster, check: Callable[[Path], None], random: Random) -> None:
        """Tries to take one backup, checks its file, and then pauses."""
        file = cluster.directory / "backup.tar"
        result = await asyncio.to_thread(cluster.raftadmin, "--timeout", "5", cluster.target, "backup", str(file))
        if result.returncode == 0:
            check(file)
            self._taken += 1
            file.unlink()
        elif "Traceback" in result.stderr or file.exists():
            raise Violation("Backup", f"raftadmin crashed, or left a file after it failed:\n{result.stderr}")
        else:
            self._failed += 1
        await asyncio.sleep(random.uniform(0, INTERVAL))

    def require_one(self) -> None:
        """Fails unless a backup has succeeded."""
        if not self._taken:
            raise Violation("Backup", f"all {self._failed} backups failed")
