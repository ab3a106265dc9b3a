"""Splits and normalizes SQL text."""

import re
import sqlite3
from collections.abc import Iterator

from pyraft_lite.program.sql_comments import COMMENT_OR_QUOTED

_TOKEN = re.compile(COMMENT_OR_QUOTED.pattern + r"| \w+ | [^\s\ufeff]", COMMENT_OR_QUOTED.flags)

_PLACEHOLDER = re.compile(
    r"(?P<placeholder> \?\d+ | (?:[:@#]|(?<![\w$])\$) (?:[\w$]|[^\x00-\x7f])+ ) |" + _TOKEN.pattern, _TOKEN.flags
)

MAX_REDACTED, MAX_SHOWN = 20_000, 300
"""The characters of a statement that :func:`without_values` reads, and that it returns."""

_DOUBTFUL = re.compile(r"""['"`[] | [$:@#] (?:[\w$:]|[^\x00-\x7f])* \(""", re.VERBOSE)
"""An unclosed quote, or a variable in Tcl's form, whose parentheses may contain quotes."""


def tokens(sql: str, *, keeps_quotes: bool = False) -> list[str]:
    """Returns the tokens without comments. Keywords and names are in lower case, and names lose their quotes.

    Texts that differ only in their layout have equal tokens. So do those that ALTER TABLE writes in different versions
    of SQLite.
    """
    found = []
    for match in _TOKEN.finditer(sql):
        if match.lastgroup == "string":
            found.append(match[0])
        elif match.lastgroup == "quoted" and not keeps_quotes:
            found.append(match[0][1:-1].lower())
        elif match.lastgroup != "comment":
            found.append(match[0].lower())
    return found


def placeholders(sql: str) -> list[str]:
    """Returns the distinct placeholders that have a name or a number, such as ``:id`` and ``?1``."""
    return list(dict.fromkeys(match[0] for match in _PLACEHOLDER.finditer(sql) if match.lastgroup == "placeholder"))


def without_values(sql: str) -> str:
    """Returns a statement for the log, with ``?`` for each literal, and without comments."""
    read, shown, end = sql[:MAX_REDACTED], "", 0
    is_complete, previous = len(read) == len(sql), ("", "")
    for match in _TOKEN.finditer(read):
        token = match[0]
        if match.lastgroup == "comment":
            continue
        if match.lastgroup is None and _DOUBTFUL.match(read, match.start()):
            is_complete = False
            break
        if previous[1] == "default":  # Here, even a name is a string.
            is_value = token.lower() not in ("(", "null", "values")
        elif token[0] == '"':  # SQLite takes it for a string if no column has this name.
            is_qualified = previous[1] == "." or read.startswith(".", match.end())
            is_table = previous[1] in ("from", "join", "into", "update") and previous[0] != "distinct"
            is_value = not (is_qualified or is_table)
        else:
            is_value = match.lastgroup == "string" or token[0].isdigit() or token.lower() in ("true", "false")
        if shown and match.start() > end:
            shown += " "
        shown += "?" if is_value else token
        previous, end = (previous[1], token.lower()), match.end()
    shown = re.sub(r"\?\.[eE]\w*", "?", shown)  # The exponent of 1.e5 looks like a name.
    if len(shown) > MAX_SHOWN:  # Keeps both ends, since an ORM starts with a list of columns.
        shown = f"{shown[: MAX_SHOWN // 3]} ... {shown[-2 * MAX_SHOWN // 3 :]}"
    return shown if is_complete else f"{shown} ..."


def split(script: str) -> Iterator[str]:
    """Yields the statements of a script, without their semicolons.

    Omits comments after the last token, which ALTER TABLE would copy into the schema, and then fail to parse.
    """
    start = end = 0
    for match in _TOKEN.finditer(script):
        if match[0] == ";" and sqlite3.complete_statement(script[start : match.end()]):  # A trigger contains several.
            if end > start:
                yield script[start:end]
            start = match.end()
        elif match.lastgroup != "comment":
            end = match.end()
    if end > start:
        yield script[start:end]


def quote(name: str) -> str:
    """Returns a name as an SQL identifier."""
    escaped = name.replace('"', '""')
    return f'"{escaped}"'
