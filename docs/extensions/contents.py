"""Builds the navigation from the lists in each ``index.md`` and ``CONTRIBUTING.md``, which stay plain Markdown."""

import re

from sphinx.application import Sphinx

SECTION = re.compile(r"^## (.+)\n((?:(?!## ).*\n)*)", re.MULTILINE)
PAGE = re.compile(r"^- \[(.+?)\]\((.+?)\.md\)", re.MULTILINE)


def toctree(text: str, caption: str = "") -> str:
    """Returns a hidden table of contents with the pages that the text lists."""
    entries = "".join(f"{title} <{page}>\n" for title, page in PAGE.findall(text))
    options = f":hidden:\n:caption: {caption}" if caption else ":hidden:"
    return f"\n```{{toctree}}\n{options}\n\n{entries}```\n"


def add_toctrees(app: Sphinx, docname: str, source: list[str]) -> None:
    """Adds each section of the manual's index to the navigation, and the other parts' pages below their own index."""
    if docname == app.config.root_doc:
        source[0] += "".join(toctree(text, caption) for caption, text in SECTION.findall(source[0]))
    elif docname in ("CONTRIBUTING", "docs/classes/index"):
        source[0] += toctree(source[0])


def add_front_page(app: Sphinx, _error: Exception | None) -> None:
    """Redirects from the root of the site to the index, which is in ``docs/``."""
    index = f"{app.config.root_doc}.html"
    page = f'<!doctype html><meta http-equiv="refresh" content="0; url={index}"><a href="{index}">Documentation</a>\n'
    (app.outdir / "index.html").write_text(page)


def setup(app: Sphinx) -> None:
    """Registers the extension."""
    app.connect("source-read", add_toctrees)
    app.connect("build-finished", add_front_page)
