"""A snapshot that exceeds a memory limit fails, and the node goes on."""

import re
import resource
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass, field
from io import BytesIO
from multiprocessing import get_context
from pathlib import Path

import pytest

from pyraft_lite import Replicated
from pyraft_lite.objects.codec.state.packing import MAX_COPY_BYTES
from pyraft_lite.objects.machine.machine import ObjectMachine
from tests.objects.codec.state.test_rollback import save
from tests.objects.machine.logs import Log
from tests.support.platforms import needs_linux


@dataclass
class Notes(Replicated):
    pages: list[bytes] = field(default_factory=list)


def machine_with(pages):
    machine = Log(ObjectMachine(Notes)).machine
    machine.state.pages = pages
    return machine


def snapshot_under_a_limit(count):
    machine = machine_with([bytes(500_000_000 // count)] * count)
    used = int(re.search(r"VmData:\s*(\d+)", Path("/proc/self/status").read_text())[1]) * 1024
    resource.setrlimit(resource.RLIMIT_DATA, (used + 50_000_000,) * 2)
    machine.snapshot()


@needs_linux("RLIMIT_DATA")
@pytest.mark.parametrize("count", [100, 100_000])
def test_a_snapshot_that_does_not_fit_raises(count):
    with ProcessPoolExecutor(1, get_context("spawn")) as process, pytest.raises(MemoryError):
        process.submit(snapshot_under_a_limit, count).result()


def test_a_part_that_is_too_large_to_copy_is_restored():
    pages = [bytes(MAX_COPY_BYTES), b"last"]
    restored = ObjectMachine(Notes)
    restored.restore(BytesIO(save(machine_with(pages))))
    assert restored.state.pages == pages
    assert type(restored.state.pages[0]) is bytes
