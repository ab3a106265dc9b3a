"""Copies values from an earlier database into a running service; see the runbook "Wrong data in a service"."""

import hashlib
import math
import sqlite3
import subprocess
import sys
import time
import uuid
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import click

CHUNK_ROWS, CHUNK_CHARACTERS = 2000, 200_000
"""Small, since the application's writes wait for each chunk."""

RETRY_SECONDS = 50 * 60
"""The cluster remembers an idempotency key for an hour."""

UNCHANGED = 1, 2
"""The exit codes with which raftadmin has changed nothing."""


def literal(value: int | float | str | bytes | None) -> str:
    """Returns an SQL expression with exactly this value and type."""
    match value:
        case None:
            return "NULL"
        case float():
            return float_literal(value)
        case bytes():
            return f"x'{value.hex()}'"
        case str() if value.isprintable():
            return "'" + value.replace("'", "''") + "'"
        case str():  # Without the ||, SQLite could convert the column's other values to text.
            return f"CAST({literal(value.encode(errors='surrogateescape'))} AS TEXT)||''"
    return str(value)


def float_literal(value: float) -> str:
    """Scales an integer by powers of two, since SQLite rounds some decimal numbers incorrectly."""
    if value == 0 or math.isinf(value):
        return str(value).replace("inf", "9e999")
    fraction, exponent = math.frexp(value)
    operator = "*" if exponent > 53 else "/"
    steps, rest = divmod(abs(exponent - 53), 62)
    return f"1.0*{int(fraction * 2**53)}{operator}{2**rest}" + f"{operator}{2**62}" * steps


def chunks(query: str, statement: str) -> Iterator[tuple[int, bytes]]:
    """Yields the row count and the statement for each chunk of the query's rows."""
    with closing(sqlite3.connect("file:before.db?mode=ro", uri=True)) as db:
        db.text_factory = lambda data: data.decode(errors="surrogateescape")
        db.execute("ATTACH 'file:after.db?mode=ro' AS after")
        rows: list[str] = []
        size = 0
        for row in db.execute(query):
            rows.append(f"({','.join(map(literal, row))})")
            size += len(rows[-1])
            if len(rows) == CHUNK_ROWS or size >= CHUNK_CHARACTERS:
                yield len(rows), statement.replace("{rows}", ",".join(rows)).encode()
                rows, size = [], 0
        if rows:
            yield len(rows), statement.replace("{rows}", ",".join(rows)).encode()


def claim(progress: Path, digest: str) -> str:
    """Reserves the directory for one repair, and returns the prefix of its idempotency keys."""
    progress.mkdir(exist_ok=True)
    file = progress / "id"
    if not any(progress.glob("chunk-*")):
        file.write_text(f"{digest} {uuid.uuid4()}")
    owner, key = file.read_text().split()
    if owner != digest:
        sys.exit(f"{progress} belongs to a repair with different nodes, rows or SQL: choose a new directory")
    return key


def send_once(command: list[str], sql: bytes, marker: Path) -> None:
    """Commits a chunk unless a previous run has, or exits."""
    sent, done = marker.with_suffix(".sent"), marker.with_suffix(".done")
    if done.exists():
        click.echo("already done")
        return
    is_retry = sent.exists()
    if not is_retry:
        sent.write_bytes(sql)
    elif time.time() - sent.stat().st_mtime > RETRY_SECONDS:
        sys.exit(f"the SQL in {sent} may have committed: if so, rename the file to {done}; otherwise, delete it")
    code = subprocess.run(command, input=sql, check=False).returncode
    if code in UNCHANGED and not is_retry:
        sent.unlink()
    if code:
        sys.exit("the repair is incomplete: after a temporary error, rerun it; for different SQL, use a new directory")
    sent.rename(done)


@click.command()
@click.option("--first_transaction", is_flag=True, help="Pass this flag to raftadmin sql.")
@click.argument("nodes")
@click.argument("progress", type=click.Path(file_okay=False, path_type=Path))
@click.argument("query")
@click.argument("statement")
def main(first_transaction: bool, nodes: str, progress: Path, query: str, statement: str) -> None:
    """Runs STATEMENT on the cluster, with chunks of the rows of QUERY in place of {rows}.

    QUERY reads before.db, to which after.db is attached as "after". The directory PROGRESS lets a rerun resume.
    """
    if "{rows}" not in statement:
        raise click.UsageError("STATEMENT must contain {rows}, as in INSERT INTO t VALUES {rows}")
    try:
        digests = [hashlib.sha256(sql).digest() for _, sql in chunks(query, statement)]
    except sqlite3.Error as error:
        sys.exit(f"cannot query before.db and after.db: {error}")
    if not digests:
        sys.exit("the query returns no rows")
    key = claim(progress, hashlib.sha256(b"".join([nodes.encode(), *digests])).hexdigest())
    command = ["raftadmin", nodes, "sql", "--write"]
    if first_transaction:
        command.append("--first_transaction")
    for number, (rows, sql) in enumerate(chunks(query, statement), 1):
        click.echo(f"chunk {number} of {len(digests)} ({rows} rows): ", nl=False)
        send_once([*command, f"--idempotency_key={key}-{number}", "-"], sql, progress / f"chunk-{number}")


if __name__ == "__main__":
    main()
