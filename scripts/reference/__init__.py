"""Generates the reference sections of the manual from their definitions in the source.

A section lies between the lines ``<!-- generated: NAME -->`` and ``<!-- end generated -->``.
"""

import re
from collections.abc import Callable, Iterable, Sequence

SECTION = re.compile(r"^<!-- generated:(.+?)-->\n.*?^<!-- end generated -->$", re.MULTILINE | re.DOTALL)


def fill(page: str, render: Callable[[str], str]) -> str:
    """Returns a page in which each section holds the text that ``render`` returns for its name."""

    def replace(section: re.Match[str]) -> str:
        name = section[1]
        return f"<!-- generated:{name}-->\n\n{render(name.strip())}\n\n<!-- end generated -->"

    return SECTION.sub(replace, page)


def table(header: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """Returns a Markdown table."""
    titles, *lines = (f"| {' | '.join(row)} |".replace("|  |", "| |") for row in (header, *rows))
    return "\n".join([titles, "|---" * len(header) + "|", *lines])


def code_list(names: Iterable[str]) -> str:
    """Returns the names as code, separated by commas."""
    return ", ".join(f"`{name}`" for name in names)
