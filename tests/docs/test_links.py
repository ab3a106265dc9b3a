"""The documents lead to files and headings that exist."""

import re
from pathlib import Path

import pytest

from tests.docs.walk_through import ROOT

DOCUMENTS = [*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md")]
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


def test_the_index_lists_each_page_once() -> None:
    index = ROOT / "docs/index.md"
    listed = re.findall(r"^- \[.+?\]\((.+?\.md)\)", index.read_text(), re.MULTILINE)
    assert sorted((index.parent / page).resolve() for page in listed) == sorted(set(DOCUMENTS) - {index})
