"""The tutorial works as written, without the repository, on each installed version of Python."""

import re
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from tests.docs.walk_through import ROOT, blocks, commands, kept_ports, run, save_files
from tests.support.platforms import needs_zsh
from tests.support.sizes import size
from tests.walkthroughs.distributions import Distributions

TUTORIAL = "docs/classes/tutorial.md"

# These shell functions replace pip, which not every Python can put into a new environment.
QUICK_PIP = f'pip() {{ {ROOT}/.venv/bin/uv pip "$@"; }}'
REAL_PIP = f'pip() {{ {sys.executable} -m pip --python .venv/bin/python "$@" --no-compile; }}'

pytestmark = [pytest.mark.timeout(600), pytest.mark.xdist_group("documented ports")]


def interpreters() -> list[str]:
    """Returns the commands of the supported versions of Python that can be run."""
    versions = re.findall(r"Python :: (3\..+)\"", (ROOT / "pyproject.toml").read_text())
    found = [f"python{version}" for version in versions]
    return [each for each in found if not subprocess.run(["sh", "-c", f"{each} -c ''"], capture_output=True).returncode]


def follow_tutorial(directory: Path, python: str, pip: str, url: str, shell: str = "bash") -> None:
    """Runs the tutorial in a new virtual environment, with the library from ``url``, and checks its output."""
    python3 = f'python3() {{ {python} "$@" --without-pip; }}'
    shown = "from urllib.request import urlopen; print(urlopen('http://localhost:8002/seats').read().count(b'Ada'))"
    save_files(TUTORIAL, directory)
    steps = [step.replace("git+REPOSITORY_URL", url) for step in commands(TUTORIAL)]
    with kept_ports((8001, 8002, 8003, 50061, 50062, 50063)):
        script = ["unset PYTHONPATH", python3, pip, *steps, f'python -c "{shown}"', "kill %2 %3 $!", "wait"]
        output, _ = run(script, directory, timeout=300, shell=shell)
    seats = [line for line in output.splitlines() if " HTTP/1.1" not in line]
    assert seats[-4:] == ["1000 seats are booked", "Ada has booked seat 1", "1000 seats are booked", "1000"]


@pytest.mark.parametrize("python", size(interpreters()[-1:], interpreters()))
def test_tutorial_works_with_a_wheel_from_the_sdist(tmp_path: Path, distributions: Distributions, python: str) -> None:
    follow_tutorial(tmp_path, python, QUICK_PIP, distributions.wheel.as_uri())
    (web_test,) = (block for block in blocks("docs/classes/testing.md", "python") if "TestClient" in block)
    (tmp_path / "test_app.py").write_text(web_test)
    script = [QUICK_PIP, "source .venv/bin/activate", "pip install pytest httpx2", "python -m pytest test_app.py"]
    output, _ = run(script, tmp_path, timeout=90)
    assert "1 passed" in output


@pytest.mark.skipif("python3.11" not in interpreters(), reason="the lowest versions lack wheels for newer Pythons")
def test_tutorial_works_with_the_lowest_dependencies(tmp_path: Path, distributions: Distributions) -> None:
    dependencies = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["dependencies"]
    pins = tmp_path / "pins.txt"
    pins.write_text("\n".join(each.replace(">=", "==", 1) for each in dependencies))
    follow_tutorial(tmp_path, "python3.11", f"export UV_CONSTRAINT={pins}; {QUICK_PIP}", distributions.wheel.as_uri())
    (floor,) = re.findall(r"protobuf==([\d.]+)", pins.read_text())
    assert any(tmp_path.rglob(f"protobuf-{floor}.dist-info"))


def test_tutorial_works_with_the_last_commit_from_a_git_url(tmp_path: Path) -> None:
    # The URL has the form that the page recommends. Python 3.11's pip rejects a git URL without a host.
    (prefix,) = re.findall(r"`(file:.*?)/path/to/clone`", (ROOT / TUTORIAL).read_text())
    follow_tutorial(tmp_path, sys.executable, REAL_PIP, f"git+{prefix}{ROOT}")


@needs_zsh
def test_tutorial_works_in_zsh(tmp_path: Path, distributions: Distributions) -> None:
    follow_tutorial(tmp_path, sys.executable, QUICK_PIP, distributions.wheel.as_uri(), shell="zsh")
