"""The documents lead to files and headings that exist."""

import re
import subprocess
from pathlib import Path

import pytest

from tests.compat.golden import RELEASES
from tests.docs.walk_through import ROOT

DOCUMENTS = [*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md")]
GUIDE = sorted(ROOT.glob("docs/contributing/*.md"))
# Pages that have moved. No release prints their paths, and its docstrings are read beside its own docs.
NAMED_ONLY_IN_DOCSTRINGS = {
    f"docs/{name}.md" for name in ("architecture", "grpc", "grpc-internals", "rules", "simulation", "your-application")
}
CODE = re.compile(r"^```.*?^```$", re.MULTILINE | re.DOTALL)


def anchors(text: str) -> set[str]:
    """Returns the anchors that GitHub gives to the headings."""
    headings = re.findall(r"^#+ (.+)$", CODE.sub("", text), re.MULTILINE)
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}


@pytest.mark.parametrize("document", DOCUMENTS, ids=lambda path: path.name)
def test_links_lead_to_files_and_headings(document: Path) -> None:
    broken = []
    for link in re.findall(r"\]\((?!https?:)(.+?)\)", CODE.sub("", document.read_text())):
        path, _, anchor = link.partition("#")
        target = document.parent / path if path else document
        if not target.exists() or (anchor and anchor not in anchors(target.read_text())):
            broken.append(link)
    assert broken == []


@pytest.mark.parametrize("document", DOCUMENTS, ids=lambda path: path.name)
def test_named_source_files_exist(document: Path) -> None:
    named = set(re.findall(r"`([\w/]+/\w+\.py)`", document.read_text()))
    places = [ROOT, ROOT / "src", *ROOT.glob("src/*")]
    assert [name for name in named if not any((place / name).exists() for place in places)] == []


def test_the_architecture_names_each_folder() -> None:
    (tree, *_) = CODE.findall((ROOT / "docs/contributing/architecture.md").read_text())
    folders = {path.parent.name for path in ROOT.glob("src/**/__init__.py")}
    assert [folder for folder in folders if f"{folder}/" not in tree] == []


def listed_pages(index: Path) -> list[Path]:
    links = re.findall(r"^- \[.+?\]\((.+?\.md)\)", index.read_text(), re.MULTILINE)
    return sorted((index.parent / link).resolve() for link in links)


def test_the_index_lists_each_page_of_the_manual_once() -> None:
    index = ROOT / "docs/index.md"
    assert listed_pages(index) == sorted({*DOCUMENTS} - {index, *GUIDE})


def test_contributing_lists_each_page_of_the_guide_once() -> None:
    assert listed_pages(ROOT / "CONTRIBUTING.md") == GUIDE


@pytest.mark.parametrize("release", RELEASES)
def test_links_in_errors_and_alerts_of_a_release_lead_to_the_installed_manual(release: str) -> None:
    folders = ["src", "deploy", "docs/monitoring"]
    command = ["git", "grep", "-ohE", r"(docs/[a-z-]+|runbooks)\.md(#[a-z0-9-]+)?", release, "--", *folders]
    found = subprocess.run(command, cwd=ROOT, capture_output=True, text=True)
    if found.returncode > 1:
        pytest.skip("a shallow clone lacks the release")
    broken = []
    for link in set(found.stdout.split()) - NAMED_ONLY_IN_DOCSTRINGS:
        name, _, anchor = link.removeprefix("docs/").partition("#")
        page = ROOT / "docs" / name
        if not page.exists() or (anchor and anchor not in anchors(page.read_text())):
            broken.append(link)
    assert broken == []
