"""Builds the site's navigation from the lists in ``docs/index.md``, which stays plain Markdown."""

import re

from sphinx.application import Sphinx

SECTION = re.compile(r"^## (.+)\n((?:(?!## ).*\n)*)", re.MULTILINE)
PAGE = re.compile(r"^- \[(.+?)\]\((.+?)\.md\)", re.MULTILINE)


def add_toctrees(app: Sphinx, docname: str, source: list[str]) -> None:
    """Appends a hidden table of contents for each section of the index."""
    if docname == app.config.root_doc:
        for caption, text in SECTION.findall(source[0]):
            entries = "".join(f"{title} <{page}>\n" for title, page in PAGE.findall(text))
            source[0] += f"\n```{{toctree}}\n:hidden:\n:caption: {caption}\n\n{entries}```\n"


def add_front_page(app: Sphinx, _error: Exception | None) -> None:
    """Redirects from the root of the site to the index, which is in ``docs/``."""
    index = f"{app.config.root_doc}.html"
    page = f'<!doctype html><meta http-equiv="refresh" content="0; url={index}"><a href="{index}">Documentation</a>\n'
    (app.outdir / "index.html").write_text(page)


def setup(app: Sphinx) -> None:
    """Registers the extension."""
    app.connect("source-read", add_toctrees)
    app.connect("build-finished", add_front_page)
