"""The pages on monitoring name every logger, since operators configure and filter by these names."""

import re

from tests.docs.walk_through import ROOT, read_with_classes


def logger_names() -> set[str]:
    """Returns the names that the source passes to ``getLogger``, as a literal or as ``__name__``."""
    names = set()
    for path in ROOT.glob("src/**/*.py"):
        module = ".".join(path.relative_to(ROOT / "src").with_suffix("").parts).removesuffix(".__init__")
        names |= {literal or module for literal in re.findall(r'getLogger\((?:"(.+?)"|__name__)\)', path.read_text())}
    return names


def test_every_logger_is_documented() -> None:
    names, page = logger_names(), read_with_classes("docs/operations/monitoring.md")
    assert {"raft", "node", "pyraft_lite.locks"} <= names
    assert {name for name in names if f"`{name}`" not in page} == set()
