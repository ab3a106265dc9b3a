"""LMDB's lock file is in memory if there is room, and otherwise on the disk."""

import os
import re
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from pyraft_lite.storage import JournaledStore

MOUNT = 'mount -t tmpfs -o size=64k none /dev/shm && head -c "$1" /dev/zero >/dev/shm/other && shift && exec "$@"'

OPEN_STORE = """
import os, sys
from pathlib import Path
from pyraft_lite.storage import JournaledStore
vars(os).pop("memfd_create", None)
JournaledStore(Path(sys.argv[1]), "A").close()
"""


@pytest.mark.parametrize(("used", "is_on_disk"), [(0, False), (65536, True)])
def test_a_store_opens_without_memfd_create(
    tmp_path: Path, used: int, is_on_disk: bool, mount_namespace: list[str]
) -> None:
    program = [sys.executable, "-c", OPEN_STORE, tmp_path]
    subprocess.run([*mount_namespace, "sh", "-c", MOUNT, "-", str(used), *program], check=True)
    assert (tmp_path / "data.mdb-lock").exists() is is_on_disk


@pytest.mark.skipif(not Path("/proc/locks").exists(), reason="needs Linux's list of locks")
def test_the_process_keeps_its_lock_while_the_store_is_open(tmp_path: Path) -> None:
    def count_locks() -> int:
        return len(re.findall(rf"POSIX +ADVISORY +READ +{os.getpid()} ", Path("/proc/locks").read_text()))

    before = count_locks()
    with closing(JournaledStore(tmp_path, "A")):
        assert count_locks() == before + 1
    assert count_locks() == before
