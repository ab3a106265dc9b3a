"""The commands of the guide to gRPC services work as a reader would type them."""

import re
import shutil
from pathlib import Path
from typing import Any

import pytest

from tests.docs.walk_through import ROOT, blocks, commands, kept_ports, run
from tests.support.platforms import in_each_shell

GUIDE = "docs/services/writing.md"
STOP = ["kill %2; wait %2", "kill %3; wait %3"]
"""The pages kill the first of three nodes. The others must exit cleanly."""


@in_each_shell
@pytest.mark.timeout(300)
@pytest.mark.xdist_group("documented ports")
def test_the_walk_through_works_as_it_is_written(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, shell: str) -> None:
    monkeypatch.setenv("PATH", f"{ROOT}/.venv/bin:{ROOT}/scripts", prepend=":")
    (tmp_path / "examples").symlink_to(ROOT / "examples")
    with kept_ports((50061, 50062, 50063)):
        output, _ = run([*commands(GUIDE), *STOP, "python -m pytest >&2"], tmp_path, timeout=120, shell=shell)
    assert re.fullmatch(r"5 in stock\norder [0-9a-f-]{36}\n3 in stock\n", output)


@pytest.mark.timeout(300)
@pytest.mark.xdist_group("documented ports")
def test_the_readme_of_the_key_value_example_works(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", f"{ROOT}/.venv/bin", prepend=":")
    copy = shutil.copytree(ROOT / "examples/sqlite_kv", tmp_path / "copy")
    *shown, tests = commands("examples/sqlite_kv/README.md")
    assert tests == "python -m pytest"  # tests/e2e/test_sqlite_kv.py runs them.
    with kept_ports((50061, 50062, 50063)):
        output, _ = run([*shown, *STOP], copy, timeout=60)
    assert output.splitlines() == ["1", "2", "red"]


def test_the_readme_of_the_example_shows_the_same_commands() -> None:
    assert set(commands("examples/sqlite_shop/README.md")) - set(commands(GUIDE)) == {"python -m pytest"}


def test_the_documented_test_of_a_program_passes(tmp_path: Path) -> None:
    (code,) = [block for block in blocks("docs/services/state-machines.md", "python") if "LocalCluster" in block]
    guide: dict[str, Any] = {"__file__": str(ROOT / "examples/test_program.py")}
    exec(code, guide)
    guide["test_a_write_survives_the_leader"](tmp_path)


@pytest.mark.xdist_group("documented ports")
def test_the_readme_of_the_bank_works(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", f"{ROOT}/.venv/bin", prepend=":")
    copy = shutil.copytree(ROOT / "examples/memory_bank", tmp_path / "copy")
    with kept_ports((50061, 50062, 50063)):
        output, _ = run([*commands("examples/memory_bank/README.md"), *STOP], copy, timeout=110)
    assert output.splitlines()[:3] == ["100 cents", "40 cents", "60 cents"]
    assert "3 passed" in output


@pytest.mark.xdist_group("documented ports")
@pytest.mark.timeout(240)
def test_the_readme_of_the_locks_works(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", f"{ROOT}/.venv/bin", prepend=":")
    copy = shutil.copytree(ROOT / "examples/lmdb_locks", tmp_path / "copy")
    with kept_ports((50061, 50062, 50063)):
        output, _ = run([*commands("examples/lmdb_locks/README.md"), *STOP], copy, timeout=220)
    assert output.count("printer is held with the token") == 2
    assert 'printer is free\n["term", ' in output
    assert "14 passed" in output


@pytest.mark.xdist_group("documented ports")
def test_the_readme_of_the_outbox_works(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", f"{ROOT}/.venv/bin", prepend=":")
    copy = shutil.copytree(ROOT / "examples/sqlite_outbox", tmp_path / "copy")
    waits = [f"until grep -q '{end}: tea costs 350' printed; do sleep 0.1; done" for end in ("feed", "received")]
    shown = commands("examples/sqlite_outbox/README.md")
    with kept_ports((50061, 50062, 50063, 50064)):
        run(["exec >>printed", *shown, *waits, "kill %4 %5", *STOP], copy, timeout=110)
    assert (copy / "printed").read_text().count("received: tea costs 300") == 1


@pytest.mark.xdist_group("documented ports")
def test_the_readme_of_the_queue_works(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", f"{ROOT}/.venv/bin", prepend=":")
    copy = shutil.copytree(ROOT / "examples/sqlite_queue", tmp_path / "copy")
    wait = "until grep -q 'done mail/2' printed; do sleep 0.1; done"
    shown = commands("examples/sqlite_queue/README.md")
    with kept_ports((50061, 50062, 50063)):
        run(["exec >>printed", *shown, wait, "python client.py stats", "kill %4", *STOP], copy, timeout=110)
    printed = (copy / "printed").read_text()
    assert [each for each in printed.splitlines() if each.startswith("job ")] == ["job 1", "job 2", "job 1"]
    assert (printed.count("done mail/1"), "6 passed" in printed, printed.endswith("2 done\n")) == (1, True, True)
