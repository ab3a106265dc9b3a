"""Parses the entries of ``docs/reference/api.md``, for the site, ``scripts/generate`` and the compatibility tests.

An entry is a list item that starts with a qualified name. A class may go on to list its public members, so that a new
one is internal by default. A small class may list its internal members instead. ``__init__`` is the constructor::

    - `pyraft_lite.Node`, only `__init__`, `run`
    - `pyraft_lite.Log`, except `__init__`
"""

import inspect
import re
from pkgutil import resolve_name

ENTRY = re.compile(r"^- `(?P<name>[\w.]+)`(?:, (?P<rule>only|except) (?P<members>.+(?:\n  .+)*))?$", re.MULTILINE)
LIBRARIES = ("pyraft_lite.", "grpc_lite.")


def members_of(kind: type) -> set[str]:
    """Returns the methods and attributes without an underscore that our packages define."""
    found: set[str] = set()
    for each in kind.__mro__:
        if each.__module__.startswith(LIBRARIES):
            attributes = re.findall(r"^        self\.(\w+)(?:: .+)? = ", inspect.getsource(each), re.MULTILINE)
            found |= {*vars(each), *getattr(each, "__annotations__", ()), *attributes}
    return {name for name in found if not name.startswith("_")}


def internal_members(entry: re.Match[str]) -> set[str]:
    """Returns the members that an entry leaves out of the public API."""
    listed = set(re.findall(r"`(\w+)`", entry["members"] or ""))
    if entry["rule"] != "only":
        return listed
    members = {"__init__", *members_of(resolve_name(entry["name"]))}
    if unknown := listed - members:
        raise ValueError(f"api.md lists {sorted(unknown)}, which {entry['name']} does not have")
    return members - listed
