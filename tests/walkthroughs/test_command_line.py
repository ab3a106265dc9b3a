"""The cluster of docs/command-line.md works as a reader would type its commands."""

import re
from pathlib import Path

import pytest

from tests.docs.walk_through import ROOT, commands, kept_ports, run

HAMMER_LINE = re.compile(
    r'^read_at_index:\d+ best_words:"éénduizend negenhonderdnegenennegentig" '
    r'best_words:"éénduizend negenhonderdnegenenzeventig" best_words:"éénduizend negenhonderdzevenennegentig"$',
    re.MULTILINE,
)


@pytest.mark.timeout(400)
@pytest.mark.xdist_group("documented ports")
def test_the_cluster_by_hand_works_as_it_is_written(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", f"{ROOT}/.venv/bin:{ROOT}/scripts", prepend=":")
    # The walk-through ends the three nodes; each must end well.
    ends_well = ["wait -n", "wait -n", "wait -n"]
    with kept_ports((50051, 50052, 50053)):
        output, errors = run([*commands("docs/command-line.md"), *ends_well], tmp_path, timeout=240)
    assert HAMMER_LINE.search(output)
    assert "Invoking AddVoter" in errors
    assert (tmp_path / "my-cluster" / "nodeA" / "data.mdb").exists()
