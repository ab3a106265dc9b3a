"""The tables of the queue, and the functions that read and change them.

Writes only bind values and compute with integers, so they have the same effect on any version of SQLite.
"""

import os
import random
import sqlite3
import uuid
from itertools import takewhile

import grpc

import jobs_pb2 as pb
from pyraft_lite import CallError
from pyraft_lite.sqlite import SqliteFSM

MAX_ATTEMPTS = 8

RETENTION = 7 * 86_400
"""Seconds for which the queue keeps a finished job's key, and each event."""

BATCH = 200
"""Rows that one transaction of the leader's jobs handles. All other writes wait for it."""


class Store(SqliteFSM):
    migrations = (
        """
        CREATE TABLE jobs (
            id INTEGER PRIMARY KEY AUTOINCREMENT,
            key TEXT NOT NULL UNIQUE,
            priority INTEGER NOT NULL,
            state TEXT NOT NULL, -- waiting, ready, leased, done or dead
            due INTEGER, -- When a waiting job becomes ready, a lease expires, or a done job is pruned.
            attempts INTEGER NOT NULL DEFAULT 0,
            token TEXT, -- Only while the job is leased.
            error TEXT
        );
        CREATE INDEX ready ON jobs (priority DESC, id) WHERE state = 'ready';
        CREATE INDEX timers ON jobs (due) WHERE due IS NOT NULL;

        -- In its own table, a payload is not written again by each change of its job.
        CREATE TABLE payloads (id INTEGER PRIMARY KEY, body BLOB NOT NULL);

        CREATE TABLE events (cursor BLOB PRIMARY KEY, at INTEGER, key TEXT, kind TEXT, detail TEXT) WITHOUT ROWID;
        INSERT INTO events VALUES (x'', 0, '', '', ''); -- The empty cursor points here.
        """,
    )


def log_time(db: sqlite3.Connection) -> int:
    """Returns the time of the log, in Unix seconds. Unlike ``time.time``, it survives one wrong clock among three."""
    [(now,)] = db.execute("SELECT unixepoch()")
    return now


def submit(db: sqlite3.Connection, job: pb.NewJob) -> int:
    """Returns the id of the job with this key, which it adds if there is none."""
    for (job_id,) in db.execute("SELECT id FROM jobs WHERE key = ?", [job.key]):
        return job_id
    now = log_time(db)
    state, due = ("waiting", job.run_at) if job.run_at > now else ("ready", None)
    sql = "INSERT INTO jobs (key, priority, state, due) VALUES (?, ?, ?, ?)"
    job_id = db.execute(sql, [job.key, job.priority, state, due]).lastrowid
    db.execute("INSERT INTO payloads VALUES (?, ?)", [job_id, job.payload])
    add_event(db, now, job.key, "submitted")
    return job_id


def count_ready(db: sqlite3.Connection) -> int:
    """Stops at 100, so that its cost does not grow with the backlog."""
    [(count,)] = db.execute("SELECT count(*) FROM (SELECT 1 FROM jobs WHERE state = 'ready' LIMIT 100)")
    return count


def claim(db: sqlite3.Connection, worker: str, lease_seconds: int) -> pb.Job:
    """Leases the next job. It omits the payload, since every node stores this result for an hour."""
    sql = "SELECT id, key, attempts FROM jobs WHERE state = 'ready' ORDER BY priority DESC, id LIMIT 1"
    if (found := db.execute(sql).fetchone()) is None:
        return pb.Job()
    job_id, key, attempts = found
    now, token = log_time(db), uuid.uuid4().hex
    sql = "UPDATE jobs SET state = 'leased', due = ?, token = ?, attempts = attempts + 1 WHERE id = ?"
    db.execute(sql, [end_of_lease(now, lease_seconds), token, job_id])
    add_event(db, now, key, "claimed", worker)
    return pb.Job(lease=pb.Lease(id=job_id, token=token), key=key, attempt=attempts + 1, lease_seconds=lease_seconds)


def end_of_lease(now: int, lease_seconds: int) -> int:
    return now + 1 + lease_seconds  # Most of the current second may be over.


def payload_of(db: sqlite3.Connection, lease: pb.Lease) -> bytes | None:
    """Returns None if the lease is lost."""
    sql = "SELECT body FROM jobs JOIN payloads USING (id) WHERE id = ? AND token = ?"
    row = db.execute(sql, [lease.id, lease.token]).fetchone()
    return None if row is None else row[0]


def require_lease(db: sqlite3.Connection, lease: pb.Lease) -> tuple[str, int]:
    """Returns the key and the attempts of a leased job. A lease counts until ``advance`` has ended it."""
    row = db.execute("SELECT key, attempts FROM jobs WHERE id = ? AND token = ?", [lease.id, lease.token]).fetchone()
    if row is None:
        raise CallError(grpc.StatusCode.ABORTED, f"the lease on job {lease.id} has ended: abandon that job")
    return row


def heartbeat(db: sqlite3.Connection, lease: pb.Lease, lease_seconds: int) -> None:
    require_lease(db, lease)
    db.execute("UPDATE jobs SET due = ? WHERE id = ?", [end_of_lease(log_time(db), lease_seconds), lease.id])


def complete(db: sqlite3.Connection, lease: pb.Lease) -> None:
    key, _ = require_lease(db, lease)
    now = log_time(db)
    db.execute("UPDATE jobs SET state = 'done', due = ?, token = NULL WHERE id = ?", [now + RETENTION, lease.id])
    db.execute("DELETE FROM payloads WHERE id = ?", [lease.id])
    add_event(db, now, key, "completed")


def fail(db: sqlite3.Connection, lease: pb.Lease, error: str, kind: str = "failed") -> None:
    """Ends an attempt. The next one follows after a backoff that doubles each time."""
    key, attempts = require_lease(db, lease)
    now = log_time(db)
    add_event(db, now, key, kind, error)
    if attempts < MAX_ATTEMPTS:
        state, due = "waiting", now + random.randint(2 ** (attempts - 1), 2**attempts)
    else:
        state, due = "dead", None
        add_event(db, now, key, "dead")
    db.execute(
        "UPDATE jobs SET state = ?, due = ?, token = NULL, error = ? WHERE id = ?", [state, due, error, lease.id]
    )


def revive(db: sqlite3.Connection, key: str) -> int:
    row = db.execute("SELECT id, state FROM jobs WHERE key = ?", [key]).fetchone()
    if row is None:
        raise CallError(grpc.StatusCode.NOT_FOUND, f"no job has the key {key[:200]!r}")
    job_id, state = row
    if state != "dead":
        raise CallError(grpc.StatusCode.FAILED_PRECONDITION, f"the job {key!r} is {state}, not dead")
    db.execute("UPDATE jobs SET state = 'ready', attempts = 0 WHERE id = ?", [job_id])
    add_event(db, log_time(db), key, "revived")
    return job_id


def advance(db: sqlite3.Connection) -> bool:
    """Handles a batch of the jobs whose time has come, and returns whether there may be more.

    If nothing is due, it only reads, and so adds no entry to the log.
    """
    sql = "SELECT id, state, token FROM jobs WHERE due <= ? ORDER BY due LIMIT ?"
    rows = db.execute(sql, [log_time(db), BATCH]).fetchall()
    for job_id, state, token in rows:
        match state:
            case "waiting":
                db.execute("UPDATE jobs SET state = 'ready', due = NULL WHERE id = ?", [job_id])
            case "leased":
                fail(db, pb.Lease(id=job_id, token=token), "the lease has expired", kind="expired")
            case "done":
                db.execute("DELETE FROM jobs WHERE id = ?", [job_id])
    return len(rows) == BATCH


def stats(db: sqlite3.Connection) -> pb.Stats:
    counts = dict(db.execute("SELECT state, count(*) FROM jobs GROUP BY state"))
    return pb.Stats(jobs=counts, cursor=pb.Cursor(position=newest_cursor(db)))


def newest_cursor(db: sqlite3.Connection) -> bytes:
    [(cursor,)] = db.execute("SELECT max(cursor) FROM events")
    return cursor


def add_event(db: sqlite3.Connection, now: int, key: str, kind: str, detail: str = "") -> None:
    """A restore reuses numbers. With the random bytes, a cursor still never names two events."""
    number = int.from_bytes(newest_cursor(db)[:8]) + 1
    db.execute(
        "INSERT INTO events VALUES (?, ?, ?, ?, ?)", [number.to_bytes(8) + os.urandom(8), now, key, kind, detail]
    )


def page_at(db: sqlite3.Connection, start: bytes) -> list[tuple[bytes, pb.Event]]:
    """Returns a cursor's event and those after it, for the feed."""
    sql = "SELECT cursor, key, kind, detail FROM events WHERE cursor >= ? ORDER BY cursor LIMIT 100"
    return [
        (cursor, pb.Event(cursor=pb.Cursor(position=cursor), key=key, kind=kind, detail=detail))
        for cursor, key, kind, detail in db.execute(sql, [start])
    ]


def prune_events(db: sqlite3.Connection) -> bool:
    """Deletes a batch of old events, and returns whether there may be more. The last old one stays for its cursor."""
    cutoff = log_time(db) - RETENTION
    oldest = db.execute("SELECT cursor, at FROM events ORDER BY cursor LIMIT ?", [BATCH]).fetchall()
    expired = [cursor for cursor, _ in takewhile(lambda row: row[1] <= cutoff, oldest)]
    if len(expired) > 1:
        db.execute("DELETE FROM events WHERE cursor < ?", [expired[-1]])
    return len(expired) == BATCH
