"""The commands of the guide to gRPC services work as a reader would type them."""

from pathlib import Path
from typing import Any

import pytest

from tests.docs.walk_through import ROOT, blocks, commands, kept_ports, run
from tests.support.platforms import in_each_shell

GUIDE = "docs/services/writing.md"


@in_each_shell
@pytest.mark.timeout(300)
@pytest.mark.xdist_group("documented ports")
def test_the_walk_through_works_as_it_is_written(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, shell: str) -> None:
    monkeypatch.setenv("PATH", f"{ROOT}/.venv/bin:{ROOT}/scripts", prepend=":")
    (tmp_path / "examples").symlink_to(ROOT / "examples")
    # Of three nodes it kills the first; the others must end well.
    ends_well = ["kill %2; wait %2", "kill %3; wait %3"]
    with kept_ports((50061, 50062, 50063)):
        output, _ = run([*commands(GUIDE), *ends_well], tmp_path, timeout=60, shell=shell)
    assert output.splitlines() == ["1", "2", "red"]


def test_the_readme_of_the_example_shows_the_same_commands() -> None:
    assert set(commands("examples/sqlite_kv/README.md")) - set(commands(GUIDE)) == {"python -m pytest"}


def test_the_documented_test_of_a_program_passes(tmp_path: Path) -> None:
    (code,) = [block for block in blocks("docs/services/state-machines.md", "python") if "LocalCluster" in block]
    guide: dict[str, Any] = {"__file__": str(ROOT / "examples/test_program.py")}
    exec(code, guide)
    guide["test_a_write_survives_the_leader"](tmp_path)
