"""Expands the names that ``docs/api.md`` lists into their signatures and docstrings.

An entry is a list item that starts with a qualified name. It may go on to name members that are not public, among
them the constructor::

    - `pyraft_lite.Raft`, except `__init__`, `handle`
"""

import inspect
import re
from pkgutil import resolve_name

from docutils import nodes
from sphinx import addnodes
from sphinx.application import Sphinx
from sphinx.environment import BuildEnvironment

ENTRY = re.compile(r"^- `([\w.]+)`(?:, except (.+(?:\n  .+)*))?$", re.MULTILINE)
LIBRARIES = ("pyraft_lite.", "grpc_lite.")

without_constructor: set[str] = set()


def section(title: str, docstring: str) -> str:
    """Returns a section of a Google-style docstring with its title, or an empty string."""
    found = re.search(rf"^{title}:\n(?:(?: .*)?\n)*", docstring + "\n", re.MULTILINE)
    return found[0] if found else ""


def expand(entry: re.Match[str]) -> str:
    """Returns the autodoc directive for an entry."""
    name, hidden = entry[1], set(re.findall(r"`(\w+)`", entry[2] or ""))
    module, _, short_name = name.rpartition(".")
    value = resolve_name(name)
    lines = [f".. currentmodule:: {module}", ""]
    if inspect.isclass(value):
        if "__init__" in hidden:
            without_constructor.add(name)
        # The docstring already describes these attributes, and Sphinx rejects a second description.
        hidden.update(re.findall(r"^    (\w+)", section("Attributes", inspect.getdoc(value) or ""), re.MULTILINE))
        foreign = [base.__name__ for base in value.__mro__ if not base.__module__.startswith(LIBRARIES)]
        is_error = issubclass(value, BaseException)
        lines += [
            f".. {'autoexception' if is_error else 'autoclass'}:: {short_name}{'()' * (name in without_constructor)}",
            "   :members:",
            "   :undoc-members:",
            "   :show-inheritance:" if is_error else f"   :inherited-members: {', '.join(foreign)}",
            f"   :exclude-members: {', '.join(sorted(hidden))}",
        ]
    else:
        lines.append(f".. autofunction:: {short_name}")
    return "\n".join(["```{eval-rst}", *lines, "```"])


def expand_entries(_app: Sphinx, docname: str, source: list[str]) -> None:
    """Replaces the entries of the API reference."""
    if docname == "docs/api":
        source[0] = ENTRY.sub(expand, source[0])


def hide_constructor(_app: Sphinx, _what: str, name: str, _value: object, _options: object, lines: list[str]) -> None:
    """Removes the arguments of a constructor that is not public from the docstring of its class."""
    if name in without_constructor:
        text = "\n".join(lines)
        lines[:] = (text + "\n").replace(section("Args", text), "").split("\n")


def resolve_short_name(
    app: Sphinx, env: BuildEnvironment, link: addnodes.pending_xref, text: nodes.Element
) -> nodes.reference | None:
    """Resolves a name that is relative to the module of its docstring, which differs from the public module."""
    if link.get("refdomain") != "py":
        return None
    domain = env.domains.python_domain
    suffix = "." + link["reftarget"]
    found = [name for name, entry in domain.objects.items() if name.endswith(suffix) and not entry.aliased]
    if len(found) != 1 or (
        link["reftype"] == "class" and domain.objects[found[0]].objtype not in ("class", "exception")
    ):
        return None
    return domain.resolve_xref(env, link.get("refdoc", "docs/api"), app.builder, "obj", found[0], link, text)


def setup(app: Sphinx) -> None:
    """Registers the extension."""
    app.connect("source-read", expand_entries)
    app.connect("autodoc-process-docstring", hide_constructor, priority=400)  # Before Napoleon converts the sections.
    app.connect("missing-reference", resolve_short_name)
