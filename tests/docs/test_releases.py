"""The manual describes the present, and leaves past releases to the changelog and the steps for stored data."""

import re

from tests.docs.walk_through import MANUAL, ROOT

PAGES = [ROOT / "README.md", *MANUAL]


def pages_that_match(pattern: str) -> set[str]:
    return {page.name for page in PAGES if re.search(pattern, page.read_text())}


def test_no_page_names_a_commit() -> None:
    assert pages_that_match(r"\bcommit\s+`?[0-9a-f]{7,40}\b") == set()


def test_only_the_steps_for_stored_data_name_ranges_of_releases() -> None:
    assert pages_that_match(r"\b0\.\d+(\.\d+)?\s+(or|and)\s+(older|newer)|\b[Ss]ince\s+0\.\d+") == {
        "upgrading.md",
        "old-data.md",
    }
