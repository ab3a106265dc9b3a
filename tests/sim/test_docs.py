"""The commands in docs/contributing/simulation.md run, with one seed each."""

import re
import shlex
from pathlib import Path

import pytest

from pyraft_lite.sim import PROFILES, invariants
from tests.sim.command_line import simulate_here

ROOT = Path(__file__).resolve().parent.parent.parent
TEXT = (ROOT / "docs/contributing/simulation.md").read_text()


@pytest.mark.usefixtures("short_runs")
@pytest.mark.parametrize("command", re.findall(r"^\$ (.+)$", TEXT, re.MULTILINE))
def test_the_commands_run(command: str) -> None:
    assert "--seeds 5" in command
    program, *arguments = shlex.split(command.replace("--seeds 5", "--seeds 1"))
    assert program == "scripts/simulate"
    run = simulate_here("--first-seed", "2", "--jobs", "1", *arguments)  # A random seed could fail an unrelated change.
    assert run.exit_code == 0, run.output
    assert "seeds: 1\n" in run.stdout


def test_all_profiles_and_invariants_are_named() -> None:
    names = [*PROFILES, *(invariant.__name__ for invariant in invariants.Invariant.__subclasses__())]
    assert [name for name in names if f"`{name}`" not in TEXT] == []
