"""The signatures in docs/reference/api.md and docs/classes/api.md.

They come from the source text, since ``inspect.signature`` prints annotations differently in each Python version.

A comment gives the unit of an attribute or a result. It comes from the docstring, which the site shows in full, so
write the unit there in one of the forms of ``UNITS``.
"""

import ast
import inspect
import re
import sys
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from pkgutil import resolve_name
from typing import Any

from docs.extensions.api_entries import (
    ENTRY,
    EXCERPT,
    LIBRARIES,
    described_attributes,
    internal_members,
    listed_members,
    members_of,
    moved_members,
)
from pyraft_lite.core.settings import Default

PAGES = [Path(__file__).parents[2] / "docs" / part / "api.md" for part in ("reference", "classes")]
REFERENCE = "".join(page.read_text("utf-8") for page in PAGES)
PUBLIC = {resolve_name(entry["name"]) for entry in ENTRY.finditer(REFERENCE)}
DECORATORS = ("classmethod", "command", "contextmanager", "asynccontextmanager", "dataclass", "query")
"""The decorators that matter to a caller."""
SPECIAL_METHODS = ("__init__", "__call__", "__enter__", "__aenter__", "__next__", "__iter__", "__aiter__")
UNITS = {
    r"\bUnix time\b": "seconds since the Unix epoch",
    r"\bin ((?:nano|milli)?seconds(?: since the (?:Unix epoch|test started))?|bytes)\b": r"\1",
    r"\bthis many seconds\b": "seconds",
    r"\bper second\b": "per second",
    r"\bin any unit\b": "any unit of time",
}
"""The phrases that state a unit in a docstring, and the comment for each. The first match wins."""
WIDTH = 116

Function = ast.FunctionDef | ast.AsyncFunctionDef


@cache
def parse(module: str) -> ast.Module:
    """Returns the syntax tree of a module."""
    return ast.parse(inspect.getsource(sys.modules[module]))


def definition(value: Any) -> Function | ast.ClassDef:
    """Returns the definition of a class or function. The last one follows any overloads."""
    candidates = [each for each in parse(value.__module__).body if isinstance(each, Function | ast.ClassDef)]
    return [each for each in candidates if each.name == value.__name__][-1]


def annotation(node: ast.expr) -> str:
    """Returns a type, without the quotes of a forward reference."""
    if isinstance(node, ast.Constant) and isinstance(node.value, str):
        return node.value
    return ast.unparse(node)


def default(node: ast.expr, module: str) -> str:
    """Returns a default. The name of a constant would mean nothing to the reader, so its value replaces it."""
    text = ast.unparse(node)
    if isinstance(node, ast.Lambda) or text.startswith("field("):
        return "..."
    if isinstance(node, ast.Name | ast.Subscript) or text.startswith("Default."):
        value = eval(text, vars(sys.modules[module]))
        if isinstance(value, Default):
            return str(value.value)
        if isinstance(value, int | float | str):
            return repr(value)
    return text


def variable(name: str, kind: ast.expr | None, value: ast.expr | None, module: str) -> str:
    """Returns a parameter or an attribute, with its type and default if it has them."""
    text = name
    if kind:
        text += f": {annotation(kind)}"
    if value:
        text += f" = {default(value, module)}"
    return text


def parameters(arguments: ast.arguments, module: str) -> Iterator[str]:
    """Yields the parameters of a function, except ``self`` and ``cls``."""
    positional = [*arguments.posonlyargs, *arguments.args]
    defaults = dict(zip(reversed(positional), reversed(arguments.defaults), strict=False))
    for each in positional:
        if each.arg not in ("self", "cls"):
            yield variable(each.arg, each.annotation, defaults.get(each), module)
            if [each] == arguments.posonlyargs[-1:]:
                yield "/"
    if arguments.vararg:
        yield variable(f"*{arguments.vararg.arg}", arguments.vararg.annotation, None, module)
    elif arguments.kwonlyargs:
        yield "*"
    for each, value in zip(arguments.kwonlyargs, arguments.kw_defaults, strict=True):
        yield variable(each.arg, each.annotation, value, module)
    if arguments.kwarg:
        yield variable(f"**{arguments.kwarg.arg}", arguments.kwarg.annotation, None, module)


def decorators(node: Function | ast.ClassDef) -> list[str]:
    """Returns the lines of the decorators that matter to a caller."""
    texts = map(ast.unparse, node.decorator_list)
    return [f"@{text}" for text in texts if text.partition("(")[0] in DECORATORS]


def type_parameters(node: Function | ast.ClassDef) -> str:
    """Returns the type parameters in brackets, if there are any."""
    return f"[{', '.join(map(ast.unparse, node.type_params))}]" if node.type_params else ""


def function_lines(name: str, node: Function, module: str) -> list[str]:
    """Returns a signature, wrapped between its parameters. A property looks like an attribute."""
    if any(ast.unparse(each).endswith("property") for each in node.decorator_list):
        return [variable(name, node.returns, None, module)]
    keyword = "async def" if isinstance(node, ast.AsyncFunctionDef) else "def"
    lines = [f"{keyword} {name}{type_parameters(node)}("]
    for parameter in parameters(node.args, module):
        if len(lines[-1]) + len(parameter) > WIDTH:
            lines.append("        ")
        lines[-1] += f"{parameter}, "
    lines[-1] = lines[-1].removesuffix(", ") + ")"
    if node.returns and name != "__init__":
        lines[-1] += f" -> {annotation(node.returns)}"
    return [*decorators(node), *map(str.rstrip, lines)]


def instance_attributes(constructor: Function, module: str) -> Iterator[tuple[str, list[str]]]:
    """Yields the attributes that a constructor sets, and their lines."""
    for node in constructor.body:
        match node:
            case ast.AnnAssign(target=ast.Attribute(value=ast.Name(id="self"), attr=name), annotation=kind):
                yield name, [variable(name, kind, None, module)]
            case ast.Assign(targets=[ast.Attribute(value=ast.Name(id="self"), attr=name)]):
                yield name, [name]


def members(body: list[ast.stmt], module: str) -> Iterator[tuple[str, list[str]]]:
    """Yields the name and the lines of each member in the body of a class."""
    for node in body:
        match node:
            case ast.If():  # TYPE_CHECKING
                yield from members([*node.body, *node.orelse], module)
            case ast.AnnAssign(target=ast.Name(id=name)):
                yield name, [variable(name, node.annotation, node.value, module)]
            case ast.Assign(targets=[ast.Name(id=name)]):
                yield name, [name]
            case ast.FunctionDef() | ast.AsyncFunctionDef():
                yield node.name, function_lines(node.name, node, module)
                if node.name == "__init__":
                    yield from instance_attributes(node, module)


def unit_comment(kind: type, member: str) -> str:
    """Returns a comment with the unit that the description of a member states, or an empty string."""
    description = described_attributes(kind).get(member, "")
    value = inspect.getattr_static(kind, member, None)
    if not description and (inspect.isfunction(value) or isinstance(value, property)):
        description = (value.__doc__ or "").partition("\n")[0]  # The other lines describe the arguments.
    for pattern, unit in UNITS.items():
        if found := re.search(pattern, description):
            return f"  # {found.expand(unit)}"
    return ""


def class_lines(name: str, kind: type, node: ast.ClassDef, hidden: set[str]) -> list[str]:
    """Returns a class with its public members. An internal base class appears as the members that it adds."""
    ancestors = [base for base in kind.__mro__[1:] if base.__module__.startswith(LIBRARIES)]
    internal = {base.__name__: base for base in ancestors if base not in PUBLIC}
    inherited = {member for base in ancestors if base in PUBLIC for member in dir(base)} - {"__init__"}
    found: dict[str, list[str]] = {}
    for owner in reversed([kind, *internal.values()]):
        found.update(members(definition(owner).body, owner.__module__))

    bases = [base for base in map(ast.unparse, node.bases) if base.partition("[")[0] not in internal]
    lines = [] if "__init__" in hidden else decorators(node)
    heading = f"class {name}{type_parameters(node)}"
    lines.append(f"{heading}({', '.join(bases)})" if bases else heading)
    for member, member_lines in found.items():
        is_public = member in SPECIAL_METHODS or not member.startswith("_")
        if is_public and member not in hidden and member not in inherited:
            lines += [f"    {line}" for line in member_lines]
            lines[-1] += unit_comment(kind, member)
    return lines


def excerpt_lines(excerpt: re.Match[str]) -> list[str]:
    """Returns a class with only the members that an excerpt names."""
    kind = resolve_name(excerpt["name"])
    node = definition(kind)
    assert isinstance(node, ast.ClassDef)
    others = {*SPECIAL_METHODS, *members_of(kind)} - set(listed_members(excerpt))
    heading, *body = class_lines(kind.__name__, kind, node, others)
    return [f"{heading}  # continued", *body]


def render(entries: str) -> str:
    """Returns a code block with the signatures of a list of entries, below the names of their modules."""
    lines = [line for excerpt in EXCERPT.finditer(entries) for line in excerpt_lines(excerpt)]
    previous_module = ""
    for entry in ENTRY.finditer(entries):
        module, _, name = entry["name"].rpartition(".")
        value = resolve_name(entry["name"])
        if lines:
            lines.append("")
        if module != previous_module:
            lines.append(f"# {module}")
        previous_module = module
        if not callable(value):
            lines.append(f"{name}: Final")
        elif isinstance(node := definition(value), ast.ClassDef):
            hidden = internal_members(entry) | moved_members(entry["name"], REFERENCE)
            lines += class_lines(name, value, node, hidden)
        else:
            lines += function_lines(name, node, value.__module__)
    return "\n".join(["```python", *lines, "```"])
