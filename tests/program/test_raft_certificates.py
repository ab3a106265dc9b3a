"""``raft-certificates`` explains its arguments."""

import subprocess
from pathlib import Path

import pytest

SCRIPT = Path(__file__).parents[2] / "scripts/raft-certificates"


@pytest.mark.parametrize("arguments", [["--help"], ["-h"], [".", "--help"]])
def test_help_prints_the_usage_and_writes_no_file(arguments: list[str], tmp_path: Path) -> None:
    output = subprocess.check_output([SCRIPT, *arguments], cwd=tmp_path, text=True)
    assert output.startswith("usage: raft-certificates DIRECTORY NAME")
    assert not [*tmp_path.iterdir()]
