"""User pages describe the current release. Only the pages for upgraders name releases or commits."""

import re
from pathlib import Path

import pytest

from tests.docs.walk_through import MANUAL, ROOT

USER_PAGES = [page for page in [ROOT / "README.md", *MANUAL] if page.stem != "compatibility"]
# A number with two parts is usually a measurement, so it counts only beside a word that marks a release.
RELEASE = re.compile(
    r"""
    (?<![\d.]) (?<!PySyncObj\s) 0\.\d+\.\d+ (?!\.?\d)
    | \b(?:pyraft.lite|releases?|versions?|since|before|runs?) \s+ 0\.\d+
    | (?<![\d.]) 0\.\d+ \s+ (?:or|and) \s+ (?:older|earlier|newer|later)
    """,
    re.VERBOSE | re.IGNORECASE,
)


@pytest.mark.parametrize("text", ["sh install.sh 0.12.0", "in 0.3.0.", "pyraft-lite\n0.11", "needs 0.12 or later"])
def test_pattern_finds_releases(text: str) -> None:
    assert RELEASE.search(text)


@pytest.mark.parametrize("text", ["10.0.0.1", "0.0.0.0", "0.12 ms", "Python 3.12.0", "PySyncObj 0.3.14"])
def test_pattern_ignores_other_numbers(text: str) -> None:
    assert not RELEASE.search(text)


@pytest.mark.parametrize("page", USER_PAGES, ids=lambda path: path.name)
def test_user_page_names_no_release(page: Path) -> None:
    assert RELEASE.findall(page.read_text()) == [], (
        "move the passage to CHANGELOG.md or docs/reference/compatibility.md"
    )


def test_only_the_changelog_names_commits() -> None:
    pages = [ROOT / "README.md", *MANUAL]
    naming = [page.name for page in pages if re.search(r"\bcommit\s+`?[0-9a-f]{7,40}\b", page.read_text())]
    assert naming == []
