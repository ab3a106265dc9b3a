"""Splits and normalizes SQL text."""

import re
import sqlite3
from collections.abc import Iterator

_TOKEN = re.compile(
    r"""
      (?P<comment> --[^\n]* | /\*.*?(?:\*/|\Z) )
    | (?P<string> '(?:[^']+|'')*+' )  # The inner + keeps a long text from holding the GIL.
    | (?P<quoted> "(?:[^"]|"")*+" | `(?:[^`]|``)*+` | \[[^]]*] )
    | \w+
    | [^\s\ufeff]
    """,
    re.VERBOSE | re.DOTALL,
)

_PLACEHOLDER = re.compile(
    r"(?P<placeholder> \?\d+ | (?:[:@#]|(?<![\w$])\$) (?:[\w$]|[^\x00-\x7f])+ ) |" + _TOKEN.pattern, _TOKEN.flags
)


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
