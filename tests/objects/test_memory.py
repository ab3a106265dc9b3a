"""``in_memory(restore=FILE)`` opens a backup."""

import time
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from examples.classes.counter import Counter
from pyraft_lite import RaftError, Replicated, command, query
from pyraft_lite.storage.backups import open_backup, write_backup
from tests.compat.releases.v0_11_0.reminders import Reminder, Reminders

BACKUP = Path(__file__).parents[1] / "compat/releases/v0_11_0/backup.tar"
"""Of 0.11. Its timer has sent "snapshot", and "never" is pending."""


@dataclass
class NextRelease(Replicated):
    pending: dict[int, Reminder] = field(default_factory=dict)
    delivered: list[str] = field(default_factory=list)
    owner: str = "nobody"
    renamed_fields = {"sent": "delivered"}  # noqa: RUF012

    @command
    def add(self) -> tuple[int, float]:
        return self.log.index, self.log.time

    @command
    def nested(self) -> tuple[int, float]:
        return NextRelease.add.on(self)

    @query
    def place(self) -> tuple[int, float]:
        return self.log.index, self.log.time


@dataclass
class Lookalike(Replicated):
    pending: dict[int, Reminder] = field(default_factory=dict)
    sent: list[str] = field(default_factory=list)

    @command
    def other(self) -> None: ...


def test_a_new_release_continues_with_the_data_the_index_and_the_time(monkeypatch):
    monkeypatch.setenv("HOME", str(BACKUP.parent))
    before, memory = BACKUP.read_bytes(), NextRelease.in_memory(lambda: 0, restore="~/backup.tar")
    with memory as client, open_backup(BACKUP) as (meta, _):
        assert (memory.state.delivered, memory.state.owner) == (["snapshot"], "nobody")
        index, then = memory.state.place()
        assert (index, then) == client.place()
        assert index == meta.index
        assert then > 1e9
        assert client.nested() == (index + 1, then)
    assert BACKUP.read_bytes() == before


def test_timed_commands_wait_for_the_first_command():
    with Reminders.in_memory(lambda: time.time() + 1e10, restore=BACKUP) as reminders:
        assert reminders.outbox() == reminders.wait(Reminders.outbox) == ["snapshot"]
        reminders.add("later", 1000)
        assert reminders.outbox() == ["snapshot", "never"]


@pytest.mark.parametrize(
    ("kind", "content", "message"),
    [
        (Reminders, None, "cannot read .*saved: No such file"),
        (Reminders, b"", "saved is not a backup"),
        (Reminders, BACKUP.read_bytes().replace(b"never", b"NEVER"), "saved.* (CRC|checksum)"),
        (Counter, BACKUP.read_bytes(), "cannot open .*saved as a backup of Counter: .* field Counter.pending"),
        (Lookalike, BACKUP.read_bytes(), "of Lookalike: it is of a class with the commands add, send"),
    ],
    ids=["missing", "empty", "corrupt", "other fields", "other commands"],
)
def test_a_wrong_file_is_rejected(tmp_path, kind, content, message):
    if content is not None:
        (tmp_path / "saved").write_bytes(content)
    with pytest.raises(RaftError, match=message), kind.in_memory(restore=tmp_path / "saved"):
        pass


@pytest.mark.parametrize("words", [b"", b"three\nlong\nwords"])
def test_a_backup_of_the_word_tracker_is_rejected(tmp_path, words):
    with open_backup(BACKUP) as (meta, _):
        write_backup(tmp_path / "saved", meta, words)
    with pytest.raises(RaftError, match="not of a replicated class"), Counter.in_memory(restore=tmp_path / "saved"):
        pass
