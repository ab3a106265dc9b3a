"""Stores and digests the corpus of everyday values. Both previous releases and today's code run this module."""

import io
import pickle
import sys
from dataclasses import dataclass
from typing import Any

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


def snapshot_of(case):
    machine, sink = ObjectMachine(Box), io.BytesIO()
    machine.state = Box(case.make())
    machine.snapshot().persist(sink)
    return sink.getvalue()


def digests_of(case):
    walk = Round(Box(case.make()))
    return walk.advance(choose_share(walk, {}))


def read(case, snapshot):
    return case.read(ObjectMachine(Box).load(snapshot)[0].state.value)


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
