"""Sphinx configuration for ``scripts/docs``.

The source directory is the root of the repository, so relative links mean the same on the site as on GitHub.
"""

import sys
import tomllib
from pathlib import Path

DOCS = Path(__file__).parent
sys.path.insert(0, str(DOCS / "extensions"))

project = "pyraft-lite"
release = tomllib.loads((DOCS.parent / "pyproject.toml").read_text())["project"]["version"]

extensions = ["myst_parser", "sphinx.ext.autodoc", "sphinx.ext.napoleon", "api_list", "contents", "source_pages"]
root_doc = "docs/index"
include_patterns = [
    "README.md",
    "CHANGELOG.md",
    "CONTRIBUTING.md",
    "SECURITY.md",
    "docs/*.md",
    "docs/*/*.md",
    "bench/results/reference/README.md",
    "examples/lmdb_locks/README.md",
    "examples/memory_bank/README.md",
    "examples/sqlite_outbox/README.md",
    "examples/sqlite_queue/README.md",
]
exclude_patterns = [".*", "build", "data"]  # Sphinx would otherwise walk through the virtual environments.

myst_heading_anchors = 6
myst_enable_extensions = ["html_image"]
smartquotes = False  # They turn the two hyphens of a flag into a dash.

autodoc_member_order = "bysource"
autodoc_preserve_defaults = True
napoleon_use_ivar = True
maximum_signature_line_length = 100
python_use_unqualified_type_names = True
toc_object_entries_show_parents = "hide"

html_theme = "furo"
html_title = f"{project} {release}"
html_static_path = ["static"]
html_css_files = ["wide.css"]
html_copy_source = False
html_show_copyright = False
html_domain_indices = False
