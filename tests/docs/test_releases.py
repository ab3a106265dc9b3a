"""Users install releases, so only the upgrade steps may name a commit."""

import re

from tests.docs.walk_through import MANUAL, ROOT


def test_only_the_upgrade_steps_name_commits() -> None:
    pages = [ROOT / "README.md", *MANUAL]
    naming = {page.name for page in pages if re.search(r"\bcommit\s+`?[0-9a-f]{7,40}\b", page.read_text())}
    assert naming <= {"upgrading.md"}
