"""The commands in the README run as a reader would type them."""

import re
import shutil
from pathlib import Path

import pytest

from tests.docs.walk_through import ROOT, blocks, commands, kept_ports, run, save_files
from tests.support.platforms import in_each_shell, needs_zsh

NOT_CLONED = shutil.ignore_patterns(".*", "__pycache__", "build", "data", "dist", "node_modules")

RUN_ELSEWHERE = ["scripts/demo", "scripts/test"]
"""``tests/e2e/test_demo.py`` runs the first; the second runs the tests."""

ACTIVATE = "source {root}/.venv/bin/activate"
SLOW_START = """
source {root}/.venv/bin/activate
raft-example() {{
    case $1 in *nodeA) sleep 3 ;; *nodeB) sleep 11 ;; esac
    exec {root}/.venv/bin/raft-example "$@"
}}
"""
"""Replaces ``activate``: raftadmin runs before nodeA listens, and nodeA leads for seconds before nodeB listens."""


@pytest.mark.timeout(400)
@pytest.mark.xdist_group("documented ports")
@pytest.mark.parametrize(
    ("shell", "activate"),
    [("bash", ACTIVATE), ("bash", SLOW_START), pytest.param("zsh", ACTIVATE, marks=needs_zsh)],
    ids=["as usual", "slow start", "zsh"],
)
def test_the_failover_of_the_readme_works_as_one_block(tmp_path, monkeypatch, shell, activate):
    (block,) = blocks("README.md", "bash")
    for directory in (".venv/bin", "tmp"):
        (tmp_path / directory).mkdir(parents=True)
    (tmp_path / ".venv/bin/activate").write_text(activate.format(root=ROOT))
    monkeypatch.setenv("TMPDIR", str(tmp_path / "tmp"))
    with kept_ports((50051, 50052, 50053)):
        output, errors = run([block, 'test -z "$(jobs -pr)"'], tmp_path, timeout=240, shell=shell)
    assert 'best_words:"éénduizend negenhonderdnegenennegentig"' in output
    assert re.search(r"^acknowledged:[1-9].* errors:0$", output, re.MULTILINE)
    assert re.search(r"^leader: .*localhost:5005[23]", errors, re.MULTILINE)
    assert not [*(tmp_path / "tmp").iterdir()]


@in_each_shell
@pytest.mark.xdist_group("documented ports")
@pytest.mark.timeout(400)
def test_the_service_of_the_readme_works(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, shell: str) -> None:
    demo, tests, *shown = commands("README.md")
    assert [demo, tests] == RUN_ELSEWHERE
    clone = shutil.copytree(ROOT, tmp_path / "clone", ignore=NOT_CLONED)
    (tmp_path / "shop").mkdir()
    save_files("README.md", tmp_path / "shop")
    monkeypatch.setenv("PIP_QUIET", "1")
    with kept_ports((50051,)):
        # The README's previous block leaves the clone's own environment active.
        output, _ = run([ACTIVATE.format(root=ROOT), *shown, "wait"], clone, timeout=240, shell=shell)
    assert output == "id: 1\n"
    assert (tmp_path / "shop/.venv/bin/raftadmin").exists()


def test_the_script_that_runs_the_tests_is_there() -> None:
    assert (ROOT / RUN_ELSEWHERE[1]).stat().st_mode & 0o111
