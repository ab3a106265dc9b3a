"""Gives each source file or directory that the documentation links to a page on the site."""

from collections.abc import Iterator
from html import escape
from pathlib import Path

from docutils import nodes
from pygments.lexers import find_lexer_class_for_filename
from sphinx import addnodes
from sphinx.application import Sphinx

IMAGES = {".png", ".svg"}
"""Links to these files stay downloads."""

linked: set[Path] = set()


def page_of(app: Sphinx, path: Path) -> str:
    """Returns the name of the page that shows a file or directory."""
    return f"source/{path.relative_to(app.srcdir)}"


def redirect_links(app: Sphinx, doctree: nodes.document) -> None:
    """Points links to files and directories at their pages. MyST warns about the links whose target is missing."""
    docname = app.env.docname
    for link in [*doctree.findall(addnodes.download_reference), *doctree.findall(addnodes.pending_xref)]:
        if link["reftype"] != "myst" or link["refdomain"] == "doc":
            continue
        path = (app.env.doc2path(docname).parent / link["reftarget"]).resolve()
        if path.exists() and path.is_relative_to(app.srcdir) and path.suffix not in IMAGES:
            linked.add(path)
            uri = app.builder.get_relative_uri(docname, page_of(app, path))
            link.replace_self(nodes.reference("", "", *link[0].children, refuri=uri, internal=True))


def render(app: Sphinx, path: Path) -> Iterator[tuple[str, dict[str, str], str]]:
    """Yields the page of a file, or the listing of a directory and the pages of its contents."""
    if path.is_dir():
        children = sorted(each for each in path.iterdir() if is_source(each))
        items = (f'<li><a href="{path.name}/{each.name}.html">{escape(each.name)}</a></li>' for each in children)
        body = f"<ul>{''.join(items)}</ul>"
        for child in children:
            yield from render(app, child)
    else:
        lexer = find_lexer_class_for_filename(path.name)
        body = app.builder.highlighter.highlight_block(
            path.read_text(), lexer.aliases[0] if lexer else "text", force=True
        )
    title = escape(str(path.relative_to(app.srcdir)))
    yield page_of(app, path), {"title": title, "body": f"<h1>{title}</h1>{body}"}, "page.html"


def is_source(path: Path) -> bool:
    """Returns whether a directory listing shows the path."""
    return not path.name.startswith(".") and path.name != "__pycache__" and path.suffix not in IMAGES


def setup(app: Sphinx) -> None:
    """Registers the extension."""
    app.connect("doctree-read", redirect_links, priority=400)  # Before Sphinx collects the downloads.
    app.connect("html-collect-pages", lambda app: (page for path in sorted(linked) for page in render(app, path)))
