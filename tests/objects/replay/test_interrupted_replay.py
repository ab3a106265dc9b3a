"""A replay finishes although a node has interrupted one of its commands. A fixed version runs it."""

import re
import time
from dataclasses import dataclass, field

import pytest

from pyraft_lite import CommandError, RaftError, Replicated, command, query
from pyraft_lite.history.blocks import UNKNOWN
from pyraft_lite.history.reader import open_history
from pyraft_lite.objects.replay.interrupted import InterruptedCommands
from pyraft_lite.testing import check_replay
from pyraft_lite.testing.processes import free_ports
from tests.support.programs import run_program

SMALLEST_BOX = 0


@dataclass
class Shop(Replicated):
    boxes: list[int] = field(default_factory=list)

    @command
    def pack(self, items: int, per_box: int) -> None:
        boxes = 0
        while items > 0:
            items, boxes = items - max(per_box, SMALLEST_BOX), boxes + 1
        self.boxes.append(boxes)

    @query
    def packed(self) -> list[int]:
        return self.boxes


def has_second_base(data):
    """Only lists the folder, since ``open_history`` fails if the running node renames a file."""
    return len([*data.glob("history/*-*-*[0-9]")]) > 1


@pytest.fixture(scope="module")
def history(tmp_path_factory):
    address, data = f"127.0.0.1:{free_ports(1)[0]}", tmp_path_factory.mktemp("shop")
    with Shop.node(address, data=data, peers=[address], timeout=100, max_command_time=0.5) as shop:
        shop.pack(4, 2)
        with pytest.raises(CommandError, match="interrupted"):
            shop.pack(4, 0)
        while not has_second_base(data):
            time.sleep(0.05)
        shop.pack(9, 3)
    return data


def test_a_replay_names_the_interrupted_call_and_how_to_skip_it(history):
    with pytest.raises(RaftError, match=r"entry (\d+) .* pack\(items=4, per_box=0\).*call.index == \1") as failed:
        check_replay(Shop, history)
    skip = eval(str(failed.value).partition("skip=")[2].partition(",")[0])
    assert check_replay(Shop, history, skip=skip).skipped == 1
    with Shop.in_memory(replay=history, skip=skip) as shop:
        assert shop.packed() == [2, 3]


def test_a_later_base_avoids_the_call(history):
    listing = run_program("raftadmin", str(history), "check").stdout
    (base,) = re.findall(r"base: the state after entry (\d+), .*repair", listing)
    assert check_replay(Shop, history, since=base).commands == 1


def test_a_fixed_version_runs_the_interrupted_call(history, monkeypatch):
    monkeypatch.setitem(globals(), "SMALLEST_BOX", 1)
    with Shop.in_memory(replay=history) as shop:
        assert shop.packed() == [2, 4, 3]


def test_the_log_shows_an_interruption_whose_response_is_lost(history):
    with open_history(history) as opened:
        interrupted, entries = InterruptedCommands(opened, 1), [*opened.entries(1)]
        (index,) = [entry.index for entry, response in entries if interrupted.include(entry.index, response)]
        assert [entry.index for entry, _ in entries if interrupted.include(entry.index, UNKNOWN)] == [index]
