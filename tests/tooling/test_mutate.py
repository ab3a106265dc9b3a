"""scripts/mutate finds a gap in the tests of a small project, and changes nothing outside of build/."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.programs import TIMEOUT

SCRIPT = Path(__file__).parents[2] / "scripts/mutate.py"

FILES = {
    "src/shop/__init__.py": "",
    "src/shop/stock.py": "def can_sell(stock, is_open):\n    return stock and is_open\n",
    "tests/test_stock.py": "from shop.stock import can_sell\ndef test_sold_out():\n    assert not can_sell(0, True)\n",
}

pytestmark = pytest.mark.skipif(not shutil.which("git"), reason="the script lists the files with git")


@pytest.fixture
def project(tmp_path):
    for name, text in FILES.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    subprocess.run(["git", "init", "--quiet"], cwd=tmp_path, check=True)
    return tmp_path


def mutate(project, *arguments):
    command = [sys.executable, SCRIPT, *arguments, "tests", "--jobs=1", "--timeout=60"]
    done = subprocess.run(command, cwd=project, capture_output=True, text=True, timeout=3 * TIMEOUT)
    assert {name: (project / name).read_text() for name in FILES} == FILES
    return done


def test_an_untested_operand_survives(project):
    report = mutate(project, project / "src/shop").stdout.partition("== src/shop/stock.py: ")[2].splitlines()
    assert report[0] == "3 mutants: 2 killed, 1 survived"
    assert report[2:] == ["    - return stock and is_open", "    + return (stock)"]


@pytest.mark.parametrize(
    ("arguments", "error"),
    [(["src/.."], "is not a module or a folder in src/"), (["src", "--again"], "no previous run has left survivors")],
)
def test_invalid_arguments_name_the_valid_form(project, arguments, error):
    done = mutate(project, *arguments)
    assert (done.returncode, error in done.stderr) == (2, True), done.stderr
