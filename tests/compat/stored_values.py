"""Stores and digests the corpus of everyday values. Both previous releases and today's code run this module."""

import io
import pickle
import sys
from dataclasses import dataclass
from typing import Any

import msgspec

from pyraft_lite import Replicated
from pyraft_lite.objects.codec.state.digests import Round, choose_share, compare
from tests.objects.codec.state.corpus import BEYOND_PICKLE, LIKE_PICKLE

try:
    from pyraft_lite.objects.machine.machine import ObjectMachine
except ModuleNotFoundError:
    from pyraft_lite.objects.server.machine import ObjectMachine  # In 0.13.0.

CORPUS = LIKE_PICKLE + BEYOND_PICKLE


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


def store_rows(case, count):
    catalog = [0] * 5000
    return store([Row(catalog, case.make()) for _ in range(count)])


def read_rows(case, snapshot):
    return [case.read(row.value) for row in ObjectMachine(Box).load(snapshot)[0].state.value]


def answer_with_rows(count):
    """Writes a snapshot with ``count`` instances of each value to stdout, with this release's restore of it."""
    snapshots = [store_rows(case, count) for case in CORPUS]
    results = [(each, attempt(read_rows, case, each)) for case, each in zip(CORPUS, snapshots, strict=True)]
    pickle.dump(results, sys.stdout.buffer)


def attempt(function, *arguments):
    """Returns None for a value that this release cannot store or load."""
    try:
        return function(*arguments)
    except Exception:
        return None


def answer():
    """Reads the snapshots and digests of the other release from stdin, and writes this release's results."""
    results = []
    for case, (their_snapshot, their_digests) in zip(CORPUS, pickle.load(sys.stdin.buffer), strict=True):
        snapshot, digests = attempt(snapshot_of, case), digests_of(case)
        different, _ = compare(digests, their_digests, Box)
        after_restart, after_rollback = attempt(read, case, snapshot), attempt(read, case, their_snapshot)
        results.append((snapshot, digests, different, after_restart, after_rollback))
    pickle.dump(results, sys.stdout.buffer)
