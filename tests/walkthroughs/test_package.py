"""The source distribution and the wheel are ready for PyPI. ``test_tutorial.py`` installs and runs the wheel."""

import re
import shutil
import subprocess
import sys
import tarfile
import zipfile
from importlib.metadata import PathDistribution
from pathlib import Path

import pytest
from markdown_it import MarkdownIt

from tests.docs.walk_through import MANUAL, ROOT
from tests.walkthroughs.distributions import UV, Distributions, copy_project

pytestmark = [pytest.mark.timeout(400), pytest.mark.xdist_group("package")]


def read_info(wheel: Path) -> PathDistribution:
    (info,) = (each for each in zipfile.Path(wheel).iterdir() if each.name.endswith(".dist-info"))
    return PathDistribution(info)


def test_twine_accepts_the_distributions(distributions: Distributions) -> None:
    command = [*UV, "tool", "run", "--python", sys.executable, "twine>=7,<8", "check", "--strict"]
    assert subprocess.run([*command, *distributions]).returncode == 0


def test_pip_rejects_the_wheel_for_an_older_python(distributions: Distributions, tmp_path: Path) -> None:
    command = [sys.executable, "-m", "pip", "download", "--no-index", "--no-deps", "--python-version=3.14"]
    result = subprocess.run([*command, distributions.wheel], cwd=tmp_path, capture_output=True, text=True)
    assert result.returncode == 1
    assert "requires a different Python: 3.14.0 not in '>=3.15'" in result.stderr


def test_sdist_has_the_changelog_and_licenses_but_no_tests(distributions: Distributions) -> None:
    with tarfile.open(distributions.sdist) as sdist:
        names = {name.split("/")[1] for name in sdist.getnames() if "/" in name}
    assert names >= {"CHANGELOG.md", "LICENSE", "NOTICE"}
    assert "tests" not in names


@pytest.mark.parametrize("name", ["LICENSE", "NOTICE"])
def test_wheel_has_the_licenses(distributions: Distributions, name: str) -> None:
    assert read_info(distributions.wheel).read_text(f"licenses/{name}") == (ROOT / name).read_text()


def test_wheel_has_each_source_file(distributions: Distributions) -> None:
    tracked = subprocess.check_output(["git", "ls-files"], cwd=ROOT / "src", text=True).splitlines()
    with zipfile.ZipFile(distributions.wheel) as wheel:
        assert {name for name in wheel.namelist() if not name.startswith("pyraft_lite-")} == set(tracked)


def test_manual_lists_what_the_wheel_installs(distributions: Distributions) -> None:
    info = read_info(distributions.wheel)
    record = info.read_text("RECORD")
    installed = {
        "packages": set(re.findall(r"(?m)^(\w+)/", record)),
        "commands": {*info.entry_points.names, *re.findall(r"\.data/scripts/(.+?),", record)},
        "files": {"share/pyraft-lite/", *re.findall(r"/share/pyraft-lite/(\w+/)", record)},
    }
    rows = re.findall(r"(?m)^\| (packages|commands|files) \|(.+)", (ROOT / "docs/install.md").read_text())
    assert {kind: set(re.findall(r"`(.+?)`", names)) for kind, names in rows} == installed


def unpack_manual(wheel: Path, directory: Path) -> Path:
    """Unpacks the wheel, and returns its ``share/pyraft-lite``."""
    shutil.unpack_archive(wheel, directory, "zip")
    (share,) = directory.glob("*.data/data/share/pyraft-lite")
    return share


def test_installed_manual_has_no_broken_links(distributions: Distributions, tmp_path: Path) -> None:
    share = unpack_manual(distributions.wheel, tmp_path)
    broken = []
    for page in (*(share / each.relative_to(ROOT) for each in MANUAL), *share.glob("examples/**/*.md")):
        links = re.findall(r' (?:href|src)="(?!https?:)([^"#]+)', MarkdownIt().render(page.read_text()))
        broken += [f"{page.name}: {link}" for link in links if not (page.parent / link).exists()]
    assert broken == []


def test_secrets_data_and_builds_in_the_working_tree_are_not_published(tmp_path: Path) -> None:
    project = copy_project(tmp_path)
    folders = "go/bin", "go/pb", "java/target", "rust/target", "node/node_modules"
    built = [f"examples/sqlite_queue/workers/{each}/stray" for each in folders]
    for name in (
        "stray.txt",
        "examples/stray.secret",
        "deploy/stray.key",
        "examples/sqlite_kv/data/a/stray.mdb",
        *built,
    ):
        (project / name).parent.mkdir(parents=True, exist_ok=True)
        (project / name).touch()
    subprocess.run([*UV, "build", "--sdist", "--wheel", "--python", sys.executable], cwd=project, check=True)
    (sdist,), (wheel,) = project.glob("dist/*.tar.gz"), project.glob("dist/*.whl")
    with tarfile.open(sdist) as sources, zipfile.ZipFile(wheel) as installed:
        assert [name for name in (*sources.getnames(), *installed.namelist()) if "stray" in name] == []
