"""The tutorial works as written, without the repository, on each installed version of Python."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.docs.walk_through import ROOT, blocks, commands, kept_ports, run, save_files

TUTORIAL = "docs/tutorial.md"


def interpreters() -> list[str]:
    """Returns the commands of the supported versions of Python that can be run."""
    versions = re.findall(r"Python :: (3\..+)\"", (ROOT / "pyproject.toml").read_text())
    found = [f"python{version}" for version in versions]
    return [each for each in found if not subprocess.run(["sh", "-c", f"{each} -c ''"], capture_output=True).returncode]


@pytest.fixture(scope="module")
def wheel(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Built once from the repository's git URL, which the tutorial installs."""
    directory = tmp_path_factory.mktemp("wheel")
    build = [sys.executable, "-m", "pip", "wheel", "--quiet", "--no-deps", "--no-build-isolation"]
    subprocess.run([*build, "--wheel-dir", directory, f"git+file://{ROOT}"], check=True)
    (wheel,) = directory.glob("*.whl")
    return wheel


@pytest.mark.timeout(400)
@pytest.mark.xdist_group("documented ports")
@pytest.mark.parametrize("python", interpreters())
def test_the_tutorial_works_as_it_is_written(
    tmp_path: Path, wheel: Path, python: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "bin").mkdir()
    (tmp_path / "bin/python3").write_text(f'#!/bin/sh\nexec {python} "$@" --without-pip\n')
    (tmp_path / "bin/python3").chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}/bin:{os.environ['PATH']}")
    quick_pip = f'pip() {{ {ROOT}/.venv/bin/uv pip "$@"; }}'
    shown = "from urllib.request import urlopen; print(urlopen('http://localhost:8002/seats').read().count(b'Ada'))"
    save_files(TUTORIAL, tmp_path)
    steps = [step.replace("git+REPOSITORY_URL", wheel.as_uri()) for step in commands(TUTORIAL)]
    (web_test,) = (block for block in blocks("docs/testing.md", "python") if "TestClient" in block)
    (tmp_path / "test_app.py").write_text(web_test)
    with kept_ports((8001, 8002, 8003, 50061, 50062, 50063)):
        script = [quick_pip, *steps, f'python -c "{shown}"', "kill $(jobs -p)", "wait"]
        output, _ = run(script, tmp_path, timeout=300)
    seats = [line for line in output.splitlines() if " HTTP/1.1" not in line]
    assert seats[-4:] == ["1000 seats are booked", "Ada has booked seat 1", "1000 seats are booked", "1000"]
    script = [quick_pip, "source .venv/bin/activate", "pip install pytest httpx2", "python -m pytest test_app.py"]
    output, _ = run(script, tmp_path, timeout=90)
    assert "1 passed" in output
