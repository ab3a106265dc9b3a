"""Finds the SQL comments that hide more than an editor shows.

SQLite ends a ``--`` comment only at LF, and lets an unclosed ``/*`` run to the end of the text. Logged commands and
migrations must keep that meaning, so only SQL that is not in the log yet may be corrected or rejected.
"""

import re

COMMENT_OR_QUOTED = re.compile(
    r"""
      (?P<comment> --[^\n]* | /\*.*?(?:\*/|(?P<unclosed>\Z)) )
    | (?P<string> '(?:[^']+|'')*+' )  # The inner + keeps a long text from holding the GIL.
    | (?P<quoted> "(?:[^"]|"")*+" | `(?:[^`]|``)*+` | \[[^]]*] )
    """,
    re.VERBOSE | re.DOTALL,
)

_ENDED_BY_CR = re.compile(r"(--[^\r\n]*) \r(?!\n) |" + COMMENT_OR_QUOTED.pattern, COMMENT_OR_QUOTED.flags)

_CODE_AFTER_CR = re.compile(r"\r[^\S\r]*(?!--)\S")


def end_comments_with_lf(sql: str) -> str:
    """Replaces each lone CR that ends a ``--`` comment with LF. A CR in a literal or a quoted name stays."""
    return _ENDED_BY_CR.sub(lambda match: f"{match[1]}\n" if match[1] else match[0], sql)


def check_comments(sql: str) -> None:
    """Raises ValueError if a comment is not closed, or hides the lines that follow it."""
    for match in COMMENT_OR_QUOTED.finditer(sql):
        if match["unclosed"] is not None:
            problem = "is not closed: end it with */"
        elif match[0].startswith("--") and _CODE_AFTER_CR.search(match[0]):
            problem = "ends with a lone CR, so SQLite would skip the next line: use LF or CRLF line ends"
        else:
            continue
        line = len(re.split(r"\r\n?|\n", sql[: match.start()]))
        raise ValueError(f"the comment in line {line} of the SQL {problem}")
