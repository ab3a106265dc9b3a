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
from tests.walkthroughs.distributions import UV, Distributions, build, copy_project, set_repository_url

pytestmark = [pytest.mark.timeout(400), pytest.mark.xdist_group("package")]

URL = "https://example.org/owner/name"

CODE = """
`handlers[0](event)` and ``a ` [b](c)``

```python
handlers[0](event)  # `
```
"""


def read_info(wheel: Path) -> PathDistribution:
    (info,) = (each for each in zipfile.Path(wheel).iterdir() if each.name.endswith(".dist-info"))
    return PathDistribution(info)


@pytest.fixture(scope="module")
def with_url(tmp_path_factory: pytest.TempPathFactory) -> Distributions:
    """The distributions with ``repository-url`` set, and with harder cases at the end of the README."""
    project = copy_project(tmp_path_factory.mktemp("with-url"))
    set_repository_url(project, URL)
    with (project / "README.md").open("a") as readme:
        readme.write(f"{CODE}\n[`code` in a\nlabel](LICENSE)\n")
    return build(project)


def test_twine_accepts_the_distributions(distributions: Distributions, with_url: Distributions) -> None:
    command = [*UV, "tool", "run", "--python", sys.executable, "twine>=7,<8", "check", "--strict"]
    assert subprocess.run([*command, *distributions, *with_url]).returncode == 0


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


@pytest.mark.parametrize("built", ["distributions", "with_url"])
def test_installed_manual_has_no_broken_links(built: str, request: pytest.FixtureRequest, tmp_path: Path) -> None:
    share = unpack_manual(request.getfixturevalue(built).wheel, tmp_path)
    assert {page.relative_to(share) for page in share.glob("docs/**/*.md")} == {x.relative_to(ROOT) for x in MANUAL}
    assert not (share / "docs/contributing").exists()
    broken = []
    for page in share.rglob("*.md"):
        links = re.findall(r' (?:href|src)="(?!https?:)([^"#]+)', MarkdownIt().render(page.read_text()))
        broken += [f"{page.name}: {link}" for link in links if not (page.parent / link).exists()]
    assert broken == []


def test_installed_manual_says_where_the_contributors_guide_is(
    distributions: Distributions, with_url: Distributions, tmp_path: Path
) -> None:
    plain = unpack_manual(distributions.wheel, tmp_path / "plain") / "docs/index.md"
    assert "Contributors' guide (`CONTRIBUTING.md` in the repository)" in plain.read_text()
    linked = unpack_manual(with_url.wheel, tmp_path / "linked") / "docs/index.md"
    assert f"]({URL}/blob/v{read_info(with_url.wheel).version}/CONTRIBUTING.md)" in linked.read_text()


def test_repository_url_makes_each_link_and_image_absolute(with_url: Distributions) -> None:
    info = read_info(with_url.wheel)
    views = {"href": f"{URL}/blob/v{info.version}/", "src": f"{URL}/raw/v{info.version}/"}
    links = re.findall(r' (href|src)="(.+?)"', MarkdownIt().render(info.read_text("METADATA")))
    assert {attribute for attribute, _ in links} == set(views)
    for attribute, link in links:
        assert link.startswith("https://")
        if link.startswith(URL):
            path, _, _ = link.removeprefix(views[attribute]).partition("#")
            assert (ROOT / path).is_file(), link
    assert ("href", f"{views['href']}README.md#maturity") in links


def test_repository_url_changes_no_code_but_the_install_command(with_url: Distributions) -> None:
    info = read_info(with_url.wheel)
    metadata = info.read_text("METADATA")
    assert CODE in metadata
    assert "$ pip install pyraft-lite grpcio-tools\n" in metadata
    assert "#dependencies):\n" in metadata
    assert "REPOSITORY_URL" not in metadata


def test_repository_url_fills_the_project_urls(with_url: Distributions) -> None:
    info = read_info(with_url.wheel)
    assert info.metadata.get_all("Project-URL") == [
        f"Source, {URL}",
        f"Documentation, {URL}/blob/v{info.version}/docs/index.md",
        f"Changelog, {URL}/blob/v{info.version}/CHANGELOG.md",
        f"Issues, {URL}/issues",
    ]


@pytest.mark.parametrize("url", ["git@example.org:owner/name", "https://example.org", f"{URL}.git", f"{URL}/"])
def test_invalid_repository_url_fails_the_build(tmp_path: Path, url: str, capfd: pytest.CaptureFixture[str]) -> None:
    for name in ("pyproject.toml", "setup.py", "README.md"):
        shutil.copy(ROOT / name, tmp_path)
    set_repository_url(tmp_path, url)
    with pytest.raises(subprocess.CalledProcessError):
        build(tmp_path)
    assert f"repository-url is {url!r}, but must be empty or have the form" in capfd.readouterr().err
