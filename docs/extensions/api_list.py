"""Expands the names that each ``api.md`` lists into their signatures and docstrings.

The entries are in the comments that open the page's generated sections. The site omits the signatures that
``scripts/generate`` writes into those sections.
"""

import builtins
import inspect
import re
from pkgutil import resolve_name

from api_entries import (
    ENTRY,
    EXCERPT,
    LIBRARIES,
    described_attributes,
    internal_members,
    listed_members,
    moved_members,
    section,
)
from docutils import nodes
from sphinx import addnodes
from sphinx.application import Sphinx
from sphinx.environment import BuildEnvironment
from sphinx.pycode import ModuleAnalyzer

SECTION = re.compile(r"^<!-- generated:\n(.+?)^-->$.*?^<!-- end generated -->$", re.MULTILINE | re.DOTALL)

hidden_members: dict[str, set[str]] = {}


def attribute_type(kind: type, name: str) -> str:
    """Returns the annotation of an attribute as the source spells it, even if the constructor declares it."""
    for base in kind.__mro__:
        if base.__module__.startswith(LIBRARIES):
            analyzer = ModuleAnalyzer.for_module(base.__module__)
            analyzer.analyze()
            if found := analyzer.annotations.get((base.__qualname__, name)):
                return found
    return ""


def expand(entry: re.Match[str]) -> str:
    """Returns the Sphinx directive for an entry."""
    name = entry["name"]
    hidden = internal_members(entry) | moved_members(name, entry.string)
    module, _, short_name = name.rpartition(".")
    value = resolve_name(name)
    lines = [f".. currentmodule:: {module}", ""]
    if inspect.isclass(value):
        hidden_members[name] = hidden
        described = described_attributes(value)
        is_error = issubclass(value, BaseException)
        has_listed_base = any(f".{base.__name__}`" in entry.string for base in value.__bases__)
        foreign = ", ".join(base.__name__ for base in value.__mro__ if not base.__module__.startswith(LIBRARIES))
        lines += [
            f".. {'autoexception' if is_error else 'autoclass'}:: {short_name}{'()' * ('__init__' in hidden)}",
            "   :members:",
            "   :undoc-members:",
            "   :show-inheritance:" if is_error or has_listed_base else f"   :inherited-members: {foreign}",
            f"   :exclude-members: {', '.join([*hidden, *described])}",
        ]
    elif callable(value):
        lines.append(f".. autofunction:: {short_name}")
    else:
        lines.append(f".. data:: {short_name}")
    return "\n".join(["```{eval-rst}", *lines, "```"])


def expand_excerpt(excerpt: re.Match[str]) -> str:
    """Returns the Sphinx directives for the members in an excerpt."""
    module, _, short_name = excerpt["name"].rpartition(".")
    kind = resolve_name(excerpt["name"])
    described = described_attributes(kind)
    lines = [f".. currentmodule:: {module}"]
    for member in listed_members(excerpt):
        if member in described:
            lines += ["", f".. attribute:: {short_name}.{member}", f"   :type: {attribute_type(kind, member)}"]
            lines += ["", f"   {described[member]}"]
        else:
            directive = "automethod" if callable(getattr(kind, member)) else "autoproperty"
            lines += ["", f".. {directive}:: {short_name}.{member}"]
    return "\n".join(["```{eval-rst}", *lines, "```"])


def expand_entries(_app: Sphinx, docname: str, source: list[str]) -> None:
    """Replaces the entries of the API reference."""
    if docname in ("docs/reference/api", "docs/classes/api"):
        source[0] = EXCERPT.sub(expand_excerpt, ENTRY.sub(expand, SECTION.sub(r"\1", source[0])))


def hide_members(_app: Sphinx, _what: str, name: str, _value: object, _options: object, lines: list[str]) -> None:
    """Removes the constructor arguments and the attributes that are not public from the docstring of a class."""
    text = "\n".join([*lines, ""])
    for member in hidden_members.get(name, ()):
        if member == "__init__":
            text = text.replace(section("Args", text), "")
        elif attributes := section("Attributes", text):
            rest = re.sub(rf"^    {member}:.*\n(?:     .*\n)*", "", attributes, flags=re.MULTILINE)
            text = text.replace(attributes, "" if rest.strip() == "Attributes:" else rest)
    lines[:] = text.split("\n")


def add_types(_app: Sphinx, _what: str, _name: str, value: object, _options: object, lines: list[str]) -> None:
    """Adds the types to the ``Attributes`` section of a class, since Napoleon misses those in the constructor."""
    text = "\n".join([*lines, ""])
    if not inspect.isclass(value) or not (attributes := section("Attributes", text)):
        return

    def with_type(item: re.Match[str]) -> str:
        kind = attribute_type(value, item[1].partition(",")[0])
        return f"    {item[1]} ({kind}):" if kind else item[0]

    typed = re.sub(r"^    (\w+(?:, \w+)*):", with_type, attributes, flags=re.MULTILINE)
    lines[:] = text.replace(attributes, typed).split("\n")


def unlink_builtins(_app: Sphinx, doctree: nodes.document) -> None:
    """Keeps Sphinx from linking a built-in type to an attribute of the same name, such as ``Entry.type``."""
    for link in list(doctree.findall(addnodes.pending_xref)):
        if link.get("refdomain") == "py" and link["reftype"] == "class" and hasattr(builtins, link["reftarget"]):
            link["reftarget"] = f"builtins.{link['reftarget']}"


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
    return domain.resolve_xref(env, link.get("refdoc", "docs/reference/api"), app.builder, "obj", found[0], link, text)


def setup(app: Sphinx) -> None:
    """Registers the extension."""
    app.connect("source-read", expand_entries)
    app.connect("autodoc-process-docstring", hide_members, priority=400)  # Before Napoleon converts the sections.
    app.connect("autodoc-process-docstring", add_types, priority=450)
    app.connect("doctree-read", unlink_builtins)
    app.connect("missing-reference", resolve_short_name)
