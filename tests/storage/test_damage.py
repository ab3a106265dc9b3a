"""One flipped bit anywhere in the files of a stopped node never makes acknowledged data disappear silently."""

import random
import re
import shutil
import subprocess
import sys
from copy import copy
from pathlib import Path
from resource import getpagesize

from pyraft_lite.core.effects import StoreWrite
from pyraft_lite.core.errors import DamagedError, StorageError
from pyraft_lite.storage import JournaledStore
from tests.storage.store_model import Model, State, commands, random_write, state
from tests.support.sizes import size

PAGE = getpagesize()
META_BYTES = 152
FREE_LIST_AT, ROOT_AT, TRANSACTION_AT = 80, 128, 144
"""Offsets in a meta page of LMDB: the free list's page, the root page, and the transaction number."""
FREE_AT = 12
"""Offset in a page of the bounds of its free space."""
LOG_ROOT_AT = 40
"""Offset in a database's record of its root page."""


def fill(directory: Path, chance: random.Random) -> tuple[State, State]:
    """Makes the files of a killed node; returns the store's state before and after the last write."""
    model = before = Model()
    store = JournaledStore(directory / "running", "A")
    for count in range(200 + chance.randint(1, 5)):
        last = model.last_index
        write = random_write(chance, model) if count < 200 else StoreWrite(entries=commands(last + 1, last + 2))
        before = copy(model)
        store.write(write)
        model.write(write)
    shutil.copytree(directory / "running", directory / "stopped")
    store.close()
    return before.state(), model.state()


def flip(directory: Path, chance: random.Random) -> str:
    """Flips a bit, mostly in the pages by which LMDB finds the others."""
    data = (directory / "data.mdb").read_bytes()

    def number(at: int, size: int = 8) -> int:
        return int.from_bytes(data[at : at + size], sys.byteorder)

    meta = max(0, PAGE, key=lambda page: number(page + TRANSACTION_AT))
    free_list, root = (number(meta + at) * PAGE for at in (FREE_LIST_AT, ROOT_AT))
    log = number(data.index(b"logs", root) + len(b"logs") + LOG_ROOT_AT) * PAGE
    pages = {"free list": free_list, "root": root, "log": log}
    where = chance.choice(["meta", "root", "free list", "log", "log", "journal", "anywhere"])
    file = directory / "data.mdb"
    if where == "meta":
        at = chance.choice([0, PAGE]) + chance.randrange(META_BYTES)
    elif where == "journal":
        file, at = directory / "journal", chance.randrange(10 * PAGE)
    elif where == "anywhere":
        file = chance.choice([*directory.iterdir()])
        at = chance.randrange(file.stat().st_size)
    else:
        page = pages[where]
        free = range(number(page + FREE_AT, 2), number(page + FREE_AT + 2, 2))
        at = page + chance.choice([byte for byte in range(PAGE) if byte not in free])
    content = bytearray(file.read_bytes())
    content[at] ^= 1 << (bit := chance.randrange(8))
    file.write_bytes(content)
    return f"{where}: bit {bit} of byte {at % PAGE} of page {at // PAGE} of {file.name}"


def use(directory: Path) -> State:
    """Starts the store, then writes, compacts and starts again. Returns the state that it found."""
    store = JournaledStore(directory, "A")
    found = state(store)
    model = Model(found.start, found.entries, found.hard_state)
    chance = random.Random(1)
    for _ in range(20):
        write = random_write(chance, model)
        store.write(write)
        model.write(write)
    store.close()
    store = JournaledStore(directory, "A")
    assert state(store) == model.state()
    store.close()
    return found


def main(directory: Path, seed: int, flips: int) -> None:
    chance = random.Random(seed)
    before, after = fill(directory, chance)
    damaged = directory / "damaged"
    for _ in range(flips):
        shutil.copytree(directory / "stopped", damaged)
        print(flip(damaged, chance), end=": ", flush=True)
        try:
            found = use(damaged)
            # Damage to the last record of the journal looks like a write that a crash cut off.
            assert found in (after, before), "acknowledged data is lost"
            print("intact" if found == after else "without the last record")
        except StorageError as error:
            print("refused:", error)
            if not str(error).startswith((f"cannot use {damaged}/data.mdb: ", f"{damaged}/journal ")):
                raise
            # Damage can look like another version of LMDB, or a file that needs more memory than there is.
            if not isinstance(error, DamagedError) and not re.search("version|format|memory", str(error)):
                raise
        shutil.rmtree(damaged)


def test_a_flipped_bit_is_harmless_or_an_error_that_names_the_file(tmp_path: Path) -> None:
    """Runs in a process of its own, since an undetected flip might crash it."""
    flips = str(size(15, 200))
    arguments = [sys.executable, "-m", __name__, str(tmp_path), flips, flips]
    result = subprocess.run(arguments, capture_output=True, text=True, check=False)
    assert result.returncode == 0, (result.returncode, result.stdout[-1000:], result.stderr)
    assert "refused" in result.stdout
    assert "intact" in result.stdout


if __name__ == "__main__":
    main(Path(sys.argv[1]), int(sys.argv[2]), int(sys.argv[3]))
