"""A process that is killed under load loses no acknowledged write."""

import os
import random
import signal
import time
import traceback
from pathlib import Path

from pyraft_lite.storage import JournaledStore
from tests.storage.store_model import Model, random_write, state
from tests.support.sizes import size

ROUNDS = size(5, 100)


def write_forever(directory: Path, model: Model, chance: random.Random, acknowledge: int) -> None:
    store = JournaledStore(directory, "A")
    while True:
        write = random_write(chance, model)
        store.write(write)
        model.write(write)
        os.write(acknowledge, b".")


def test_a_killed_process_loses_no_acknowledged_write(tmp_path: Path) -> None:
    chance = random.Random(ROUNDS)
    model = Model()
    for seed in range(ROUNDS):
        reader, writer = os.pipe()
        if (child := os.fork()) == 0:
            try:
                write_forever(tmp_path, model, random.Random(seed), writer)
            finally:
                traceback.print_exc()
                os._exit(1)
        os.close(writer)
        with os.fdopen(reader, "rb") as acknowledged:
            count = len(acknowledged.read(chance.randrange(20)))
            time.sleep(chance.random() / 10)
            os.kill(child, signal.SIGKILL)
            assert os.waitpid(child, 0)[1] == signal.SIGKILL
            count += len(acknowledged.read())
        writes = random.Random(seed)
        for _ in range(count):
            model.write(random_write(writes, model))
        store = JournaledStore(tmp_path, "A")
        if state(store) != model.state():
            model.write(random_write(writes, model))
            assert state(store) == model.state()
        store.close()
