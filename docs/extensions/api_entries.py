"""Parses the entries of ``docs/reference/api.md``, for the site, ``scripts/generate`` and the compatibility tests.

An entry is a list item that starts with a qualified name. A class may go on to list its public members, so that a new
one is internal by default. A small class may list its internal members instead. ``__init__`` is the constructor::

    - `pyraft_lite.Node`, only `__init__`, `run`
    - `pyraft_lite.Log`, except `__init__`

An excerpt moves public members out of the listing of their class, to the place where the excerpt stands. It does not
change which members are public::

    - From `pyraft_lite.Raft`: `lags`, `stalls`
"""

import inspect
import re
from pkgutil import resolve_name

ENTRY = re.compile(r"^- `(?P<name>[\w.]+)`(?:, (?P<rule>only|except) (?P<members>.+(?:\n  .+)*))?$", re.MULTILINE)
EXCERPT = re.compile(r"^- From `(?P<name>[\w.]+)`: (?P<members>.+(?:\n  .+)*)$", re.MULTILINE)
LIBRARIES = ("pyraft_lite.", "grpc_lite.")


def members_of(kind: type) -> set[str]:
    """Returns the methods and attributes without an underscore that our packages define."""
    found: set[str] = set()
    for each in kind.__mro__:
        if each.__module__.startswith(LIBRARIES):
            attributes = re.findall(r"^        self\.(\w+)(?:: .+)? = ", inspect.getsource(each), re.MULTILINE)
            found |= {*vars(each), *getattr(each, "__annotations__", ()), *attributes}
    return {name for name in found if not name.startswith("_")}


def listed_members(item: re.Match[str]) -> list[str]:
    """Returns the members that an entry or an excerpt names."""
    return re.findall(r"`(\w+)`", item["members"] or "")


def moved_members(name: str, page: str) -> set[str]:
    """Returns the members of a class that the excerpts of a page list separately."""
    return {member for each in EXCERPT.finditer(page) if each["name"] == name for member in listed_members(each)}


def described_attributes(kind: type) -> dict[str, str]:
    """Returns the descriptions in the ``Attributes`` section of a class's docstring, by attribute."""
    attributes = section("Attributes", f"{inspect.getdoc(kind)}\n")
    items = re.findall(r"^    (\w+(?:, \w+)*): (.*(?:\n     .*)*)", attributes, re.MULTILINE)
    return {name: " ".join(text.split()) for names, text in items for name in names.split(", ")}


def section(title: str, docstring: str) -> str:
    """Returns a section of a Google-style docstring with its title, or an empty string."""
    found = re.search(rf"^{title}:\n(?:(?: .*)?\n)*", docstring, re.MULTILINE)
    return found[0] if found else ""


def internal_members(entry: re.Match[str]) -> set[str]:
    """Returns the members that an entry leaves out of the public API."""
    listed = set(listed_members(entry))
    if entry["rule"] != "only":
        return listed
    members = {"__init__", *members_of(resolve_name(entry["name"]))}
    if unknown := listed - members:
        raise ValueError(f"api.md lists {sorted(unknown)}, which {entry['name']} does not have")
    return members - listed
