"""Classifies statements by their text. In doubt, a statement writes, since replaying a read does no harm.

SQLite's own hooks do not suffice: a cached statement skips the authorizer, the trace rounds floats, and an ignored
INSERT advances ``sqlite_sequence`` without counting as a change.
"""

from collections.abc import Collection, Iterator, Sequence
from enum import Enum, auto
from itertools import pairwise
from typing import NamedTuple

from pyraft_lite.program.sql_comments import check_comments
from pyraft_lite.sqlite.db.functions import DATE_FUNCTIONS
from pyraft_lite.sqlite.db.statements import placeholders, tokens

MAX_CACHED = 4_000_000
"""Bytes of the cache, roughly. Statements with literal values would otherwise fill the memory."""

ITEM_BYTES = 200
"""The size of a cached statement, besides its text."""

_OPERATORS = {"glob", "like", "match", "regexp"}
"""Each calls the function of its name."""

_BEFORE_TABLE = {".", "exists", "into", "references", "table", "view"}

_BEFORE_NAME = {
    *"(,.;=<>+-*/%&|~",
    *("add", "all", "and", "as", "between", "case", "column", "distinct", "drop", "else", "from", "having", "is"),
    *("join", "like", "on", "or", "returning", "select", "set", "table", "then", "to", "update", "when", "where"),
}
_AFTER_NAME = {*"),.;=", "asc", "desc", "limit", "on", "set", "to"}
"""Beside one of these tokens, a word such as ``regexp`` lacks an operand, so it is a name."""


class Kind(Enum):
    READ = auto()
    WRITE = auto()
    SCHEMA = auto()
    SAVEPOINT = auto()
    BEGIN = auto()
    COMMIT = auto()
    ROLLBACK = auto()
    FOREIGN_KEYS = auto()


_BY_FIRST_WORD = {
    **dict.fromkeys(("explain", "select", "values"), Kind.READ),
    **dict.fromkeys(("alter", "create", "drop"), Kind.SCHEMA),
    **dict.fromkeys(("release", "savepoint"), Kind.SAVEPOINT),
}

_TRANSACTION_WORDS = {"deferred", "exclusive", "immediate", "transaction"}


class Statement(NamedTuple):
    """What the recorder needs to know of a statement.

    Attributes:
        placeholders: Those with a name or number, such as ``:id`` and ``?1``.
        addition: A function or collation of the application that it names, or "".
        stores_dates: See :func:`stores_dates`.
    """

    kind: Kind
    placeholders: Collection[str] = ()
    addition: str = ""
    stores_dates: bool = False
    returns_rows: bool = False


class Classifier:
    """Classifies the statements of a connection that has these functions and collations in Python."""

    def __init__(self, functions: Collection[str], collations: Collection[str]) -> None:
        self._functions = functions
        self._collations = collations
        self._cache: dict[str, Statement] = {}
        self._cached_bytes = 0

    def classify(self, sql: str) -> Statement:
        if statement := self._cache.get(sql):
            return statement
        check_comments(sql)
        words = [each for each in tokens(sql) if each != ";"]
        kind = _kind_of(words)
        statement = Statement(kind)
        if kind in (Kind.WRITE, Kind.SCHEMA):
            addition = self._find_addition(sql, words)
            statement = Statement(kind, placeholders(sql), addition, stores_dates(words), "returning" in words)
        self._cache[sql] = statement
        self._cached_bytes += len(sql) + ITEM_BYTES
        if self._cached_bytes > MAX_CACHED:
            self._cache.clear()
            self._cached_bytes = 0
        return statement

    def _find_addition(self, sql: str, words: Sequence[str]) -> str:
        for name, after in dict.fromkeys((words[at], words[at + 1]) for at in _call_positions(words)):
            if name in self._functions and (after == "(" or _has_operator(sql, name)):
                return f"the function {name}()"
        for before, word in pairwise(words):
            if before == "collate" and word.strip("'").lower() in self._collations:
                return f"the collation {word}"
        return ""


def stores_dates(words: Sequence[str]) -> bool:
    """Returns whether these tokens define an index or a generated column that names a date function."""
    if _is_index(words):
        expressions = [words]
    elif words[:2] in (["create", "table"], ["alter", "table"]):
        starts = [at + 1 for at, pair in enumerate(pairwise(words)) if pair == ("as", "(")]
        expressions = [_through_closing_parenthesis(words[start:]) for start in starts]
    else:
        return False
    return any(name in DATE_FUNCTIONS for each in expressions for name in called_functions(each))


def _kind_of(words: Sequence[str]) -> Kind:
    match words:
        case []:
            return Kind.READ
        case ["begin" | "commit" | "end", *rest] if _TRANSACTION_WORDS.issuperset(rest):
            return Kind.BEGIN if words[0] == "begin" else Kind.COMMIT
        case ["rollback", *rest]:
            return Kind.ROLLBACK if _TRANSACTION_WORDS.issuperset(rest) else Kind.SAVEPOINT
        case ["pragma", "foreign_keys" | "defer_foreign_keys", _, *_]:
            return Kind.FOREIGN_KEYS
        case ["pragma", *rest]:  # The authorizer rejects all others that write.
            return Kind.WRITE if "user_version" in rest[:-1] else Kind.READ
        case ["with", *rest]:
            return Kind.READ if {"delete", "into", "update"}.isdisjoint(rest) else Kind.WRITE
    return _BY_FIRST_WORD.get(words[0], Kind.WRITE)


def _has_operator(sql: str, operator: str) -> bool:
    """Returns whether the word stands between two operands. It is also a valid name for a column or table."""
    words = []
    for before, word in pairwise(["", *tokens(sql, keeps_quotes=True)]):
        if before in (":", "@", "$"):  # A placeholder may have the name of a keyword.
            words.append("?")
        elif word != "not":
            words.append(word)
    for before, word, after in zip(words, words[1:], words[2:], strict=False):
        if word == operator and before not in _BEFORE_NAME and after not in _AFTER_NAME:
            return True
    return False


def _is_index(words: Sequence[str]) -> bool:
    return words[:2] in (["create", "index"], ["create", "unique"])


def called_functions(words: Sequence[str]) -> Iterator[str]:
    """Yields each word that may call a function. A table with a list of columns looks similar."""
    return (words[at] for at in _call_positions(words))


def function_calls(words: Sequence[str]) -> Iterator[tuple[str, Sequence[str]]]:
    """Like :func:`called_functions`, with the tokens between each call's parentheses."""
    for at in _call_positions(words):
        yield words[at], _through_closing_parenthesis(words[at + 1 :])[1:-1]


def _call_positions(words: Sequence[str]) -> Iterator[int]:
    before_table = {"on"} if _is_index(words) else _BEFORE_TABLE
    for at, (before, word, after) in enumerate(zip(words, words[1:], words[2:], strict=False), 1):
        if before not in before_table and (after == "(" or word in _OPERATORS):
            yield at


def _through_closing_parenthesis(words: Sequence[str]) -> Sequence[str]:
    depth = 0
    for count, word in enumerate(words, 1):
        if word == "(":
            depth += 1
        elif word == ")":
            depth -= 1
        if not depth:
            return words[:count]
    return words
