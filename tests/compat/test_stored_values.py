"""The snapshots of everyday values that each release has stored are restored intact.

A release's file omits the values that it could not store, or that it stored incompletely.
"""

import json
import lzma

from tests.compat.recorded import releases
from tests.compat.stored_values import CORPUS, ROWS, read, read_rows

CASES = {case.source: case for case in CORPUS}

pytestmark = releases("corpus.json.xz")


def recorded_snapshots(file, kind):
    snapshots = json.loads(lzma.decompress(file.read_bytes()))[kind]
    assert snapshots
    return [(CASES[source], bytes.fromhex(snapshot)) for source, snapshot in snapshots.items()]


def test_a_single_value_is_restored(file):
    for case, snapshot in recorded_snapshots(file, "single"):
        assert read(case, snapshot) == case.read(case.make()), case


def test_values_in_rows_with_deferred_hooks_are_restored(file):
    for case, snapshot in recorded_snapshots(file, "rows"):
        assert read_rows(case, snapshot) == [case.read(case.make())] * ROWS, case
