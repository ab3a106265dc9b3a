"""What the replicas compare: the schema, and the rows of each table (G24).

The encoding is the same in all versions of SQLite, and must stay the same in all releases. SQLite encodes many rows in
one step, because each step has to regain the GIL, which takes long on a busy node.
"""

import hashlib
import json
import sqlite3
from collections.abc import Iterator, Sequence

from pyraft_lite.sqlite.db import tables
from pyraft_lite.sqlite.db.authorizer import RESERVED
from pyraft_lite.sqlite.db.connection import Handle
from pyraft_lite.sqlite.db.statements import quote, tokens

SCHEMA_PART = "sqlite_schema"

ROWS_PER_ITEM = 1000

LARGE_VALUE = 1000
"""Bytes above which a value is replaced by its hash, so that an item stays small."""

MAX_NAME = 50
"""Characters of a table's name in the name of its part."""


def read_content(handle: Handle) -> Iterator[tuple[str, bytes]]:
    """Yields the items for ``compare_replicas``, from the handle's open transaction."""
    sqlite3.Connection.create_function(handle.db, "_raft_exact", 1, float.hex)
    sqlite3.Connection.create_function(handle.db, "_raft_hash", 1, lambda data: hashlib.sha256(data).hexdigest())
    listed = handle.sql("SELECT name, type, wr FROM pragma_table_list WHERE schema = 'main' ORDER BY name")
    shadows = {name for name, kind, _ in listed if kind == "shadow"}
    yield SCHEMA_PART, b"%d" % len(tables.read_migrations(handle))
    for table, sql in handle.sql("SELECT tbl_name, sql FROM sqlite_schema WHERE sql IS NOT NULL ORDER BY name"):
        if not (_is_internal(table) or table in shadows or sql == tables.CONVERTED):
            yield SCHEMA_PART, json.dumps(tokens(sql)).encode()
    for table, kind, is_without_rowid in listed:
        # The other tables of a virtual table are indexes, whose layout depends on batches.
        is_compared = table.endswith("_content") if kind == "shadow" else kind == "table"
        if is_compared and (table == "sqlite_sequence" or not _is_internal(table)):
            for item in _read_table(handle, table, is_without_rowid=is_without_rowid):
                yield table[:MAX_NAME], item


def _is_internal(table: str) -> bool:
    return table.startswith((RESERVED, "sqlite_"))


def _primary_key(handle: Handle, table: str) -> list[tuple[str, str, bool]]:
    """Returns the name and the collation of each column in the key, and whether it descends."""
    index = "SELECT name FROM pragma_index_list(?) WHERE origin = 'pk'"
    return handle.sql(f"SELECT name, coll, desc FROM pragma_index_xinfo(({index})) WHERE key", (table,))


def _read_table(handle: Handle, table: str, *, is_without_rowid: bool) -> Iterator[bytes]:
    """Yields the rows in the order of their keys. Omits generated columns and rowids, which VACUUM may change."""
    columns = handle.sql("SELECT name, hidden FROM pragma_table_xinfo(?)", (table,))
    line = _concatenate([_encode(quote(name)) for name, hidden in columns if not hidden])
    if is_without_rowid:
        key = _primary_key(handle, table)
    else:
        taken = {name.lower() for name, _ in columns}
        key = [(next((x for x in ("_rowid_", "rowid", "oid") if x not in taken), "oid"), "BINARY", False)]
    names = ", ".join(quote(name) for name, _, _ in key)
    # In ORDER BY, an alias would take precedence over an unqualified column.
    order = ", ".join(f"t.{quote(name)} COLLATE {quote(coll)} {'DESC' if desc else 'ASC'}" for name, coll, desc in key)

    def select(what: str, where: str) -> str:
        return f"SELECT {what} FROM {quote(table)} AS t {where} ORDER BY {order}"

    if any(desc for _, _, desc in key):  # No comparison of row values has this order.
        for (row,) in sqlite3.Cursor(handle.db).execute(select(line, "")):
            yield row.encode()
        return
    start = ", ".join(f"? COLLATE {quote(collation)}" for _, collation, _ in key)
    where, values = "", ()
    while True:
        rows = select(f"{line} AS line", where)
        [(item,)] = handle.sql(f"SELECT group_concat(line, ';') FROM ({rows} LIMIT {ROWS_PER_ITEM})", values)
        if item is not None:
            yield item.encode()
        following = handle.sql(f"{select(names, where)} LIMIT 1 OFFSET {ROWS_PER_ITEM}", values)
        if not following:
            return
        where, values = f"WHERE ({names}) >= ({start})", following[0]


def _encode(column: str) -> str:
    """Returns SQL for a value as ASCII text. A float becomes two integers, since its usual text varies by version."""
    whole = f"CAST({column} AS INT)"
    fits = f"{column} = 0 OR abs({column}) BETWEEN 1.0 / 1024 AND 1 << 62"
    real = f"iif({fits}, {whole} || '.' || CAST(({column} - {whole}) * (1 << 62) AS INT), _raft_exact({column}))"
    data = f"CAST({column} AS BLOB)"
    other = f"typeof({column}) || iif(length({data}) > {LARGE_VALUE}, '#' || _raft_hash({data}), hex({column}))"
    return f"CASE typeof({column}) WHEN 'integer' THEN '' || {column} WHEN 'real' THEN {real} ELSE {other} END"


def _concatenate(cells: Sequence[str]) -> str:
    """Joins SQL expressions as a balanced tree, since SQLite limits the depth of an expression."""
    if len(cells) == 1:
        return cells[0]
    half = len(cells) // 2
    return f"({_concatenate(cells[:half])} || ',' || {_concatenate(cells[half:])})"
