"""A node with data starts wherever its program runs: the check of the database needs no interpreter and no stdout."""

import os
import pty
import signal
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from pyraft_lite.core.effects import StoreWrite
from pyraft_lite.storage import JournaledStore, rewrite_database
from tests.storage.store_model import commands
from tests.support.platforms import needs_proc

OPEN = """
import sys
from pathlib import Path
from pyraft_lite.storage import JournaledStore
assert JournaledStore(Path(sys.argv[1]), "A").last_index() == 9
"""

NOISE = """
import atexit, os, sys
for write in (lambda: os.write(1, b"settings loaded\\n"), lambda: os.write(2, b"settings loaded\\n")):
    write()
    atexit.register(write)
"""


@pytest.fixture
def node(tmp_path: Path) -> Path:
    """The directory of a stopped node with nine entries."""
    store = JournaledStore(tmp_path / "node", "A")
    store.write(StoreWrite(entries=commands(1, 9)))
    store.close()
    return tmp_path / "node"


@needs_proc
def test_a_child_process_inherits_no_file_of_a_store(node: Path) -> None:
    with closing(JournaledStore(node, "A")):
        files = subprocess.check_output(["ls", "-l", "/proc/self/fd/"], close_fds=False, text=True)
    assert str(node) not in files
    assert "data.mdb" not in files  # The lock file is in memory.


def test_modules_of_the_company_may_write_to_stdout_and_stderr(node: Path) -> None:
    (node.parent / "sitecustomize.py").write_text(NOISE)
    environment = {**os.environ, "PYTHONPATH": str(node.parent)}
    result = subprocess.run([sys.executable, "-c", OPEN, node], env=environment, capture_output=True, text=True)
    assert (result.returncode, result.stdout, result.stderr) == (0, "settings loaded\n" * 2, "settings loaded\n" * 2)


def test_the_check_never_reads_from_the_terminal(node: Path) -> None:
    """With PYTHONINSPECT, Python waits there for more."""
    program = f"import os; os.environ['PYTHONINSPECT'] = '1'\n{OPEN}\nos._exit(0)"
    terminal, stdin = pty.openpty()
    subprocess.run([sys.executable, "-c", program, node], stdin=stdin, check=True, timeout=60)
    os.close(terminal)
    os.close(stdin)


@pytest.mark.parametrize("name", ["shop", "uwsgi", "python3"])
def test_a_program_without_an_interpreter_is_not_started_again(
    node: Path, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    program = node.parent / name
    program.write_text(f"#!/bin/sh\ntouch {node.parent}/started\n")
    program.chmod(0o700)
    monkeypatch.setattr(sys, "executable", str(program))
    if name == "python3":  # PyInstaller's programs can have any name.
        monkeypatch.setattr(sys, "frozen", True, raising=False)
    check_opens(node)
    assert not (node.parent / "started").exists()


@pytest.mark.parametrize(
    "program", ["", "#!/bin/false", "#!/bin/true", "#!/deleted/python3", "#!/bin/sh\nkill -SEGV $$", None]
)
def test_a_node_starts_without_a_usable_interpreter(
    node: Path, monkeypatch: pytest.MonkeyPatch, program: str | None
) -> None:
    """For example, the virtual environment was deleted or replaced, or its disk permits no programs."""
    python = node.parent / "python3"
    if program is not None:
        python.write_text(program)
        python.chmod(0o700 if program else 0o600)
    monkeypatch.setattr(sys, "executable", str(python))
    check_opens(node)


def test_a_node_starts_without_the_file_of_the_check(node: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """It may be in an archive."""
    monkeypatch.setattr(rewrite_database, "__file__", str(node.parent / "app.pyz" / "rewrite_database.py"))
    check_opens(node)


def check_opens(node: Path) -> None:
    """Checks that the store opens, and that its file was rewritten."""
    before = (node / "data.mdb").stat()
    store = JournaledStore(node, "A")
    assert [*store.entries(1, 9, 1 << 30)] == [*commands(1, 9)]
    assert not os.path.samestat(before, (node / "data.mdb").stat())
    store.close()


def test_the_copy_for_a_node_that_was_killed_is_deleted(node: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    receiving, sending = os.pipe()
    before, rewrite = {*node.iterdir()}, rewrite_database.rewrite

    def rewrite_for_nobody(source: str, target: str) -> rewrite_database.Result:
        os.close(receiving)
        result = rewrite(source, target)
        assert os.path.exists(target)
        return result

    monkeypatch.setattr(rewrite_database, "rewrite", rewrite_for_nobody)
    rewrite_database.main(str(node / "data.mdb"), str(node / "copy"), str(sending))
    assert {*node.iterdir()} == before


def test_the_signals_to_stop_are_unblocked_again_after_the_check(node: Path) -> None:
    JournaledStore(node, "A").close()
    assert signal.SIGTERM not in signal.pthread_sigmask(signal.SIG_BLOCK, [])
