"""Stores and digests the corpus of everyday values. The previous release runs this module too."""

import io
import os
import pickle
import subprocess
import sys
from dataclasses import dataclass
from typing import Any

import msgspec

from pyraft_lite import Replicated
from pyraft_lite.objects.codec.state.digests import Round, choose_share, compare
from pyraft_lite.objects.machine.machine import ObjectMachine
from tests.objects.codec.state.corpus import BEYOND_PICKLE, LIKE_PICKLE

CORPUS = LIKE_PICKLE + BEYOND_PICKLE

ROWS = 60
"""Enough rows for a restore to defer their hooks."""


@dataclass
class Box(Replicated):
    value: Any = None


class Row(msgspec.Struct):
    """Many rows that share a large catalog make a restore defer the hooks of Structs."""

    catalog: list
    value: Any

    def __post_init__(self):
        pass


def snapshot_of(case):
    return store(case.make())


def store(value):
    machine, sink = ObjectMachine(Box), io.BytesIO()
    machine.state = Box(value)
    machine.snapshot().persist(sink)
    return sink.getvalue()


def digests_of(case):
    walk = Round(Box(case.make()))
    return walk.advance(choose_share(walk, {}))


def read(case, snapshot):
    return case.read(ObjectMachine(Box).load(snapshot)[0].state.value)


def store_rows(case):
    catalog = [0] * 5000
    return store([Row(catalog, case.make()) for _ in range(ROWS)])


def read_rows(case, snapshot):
    return [case.read(row.value) for row in ObjectMachine(Box).load(snapshot)[0].state.value]


def exchange():
    """Reads the other side's snapshots and digests from stdin, and writes its own, with what it has made of those."""
    results = []
    for case, (snapshot, rows, their_digests) in zip(CORPUS, pickle.load(sys.stdin.buffer), strict=True):
        digests = digests_of(case)
        different, _ = compare(digests, their_digests, Box)
        results.append((snapshot_of(case), digests, different, read(case, snapshot), read_rows(case, rows)))
    pickle.dump(results, sys.stdout.buffer)


def check_exchange(*paths):
    """Checks that this process and another one restore each other's snapshots, and that their digests agree.

    ``paths`` are the ``PYTHONPATH`` of the other process.
    """
    ours = [(snapshot_of(case), store_rows(case), digests_of(case)) for case in CORPUS]
    command = [sys.executable, "-c", "from tests.compat.stored_values import exchange; exchange()"]
    environment = os.environ | {"PYTHONPATH": os.pathsep.join(map(str, paths))}
    results = pickle.loads(subprocess.check_output(command, input=pickle.dumps(ours), env=environment))
    for case, (_, _, digests), result in zip(CORPUS, ours, results, strict=True):
        their_snapshot, their_digests, their_verdict, their_value, their_rows = result
        expected = case.read(case.make())
        assert compare(digests, their_digests, Box)[0] == their_verdict == [], case
        assert read(case, their_snapshot) == their_value == expected, case
        assert their_rows == [expected] * ROWS, case
