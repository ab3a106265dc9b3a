"""Each release from 0.13.0 on and today's code open each other's snapshots of everyday values."""

import os
import pickle
import subprocess
import sys

import pytest

from pyraft_lite.objects.codec.state.digests import compare
from tests.compat.golden import RELEASES
from tests.compat.mixed_cluster import sources_of
from tests.compat.stored_values import CORPUS, Box, digests_of, read, read_rows, snapshot_of, store_rows
from tests.docs.walk_through import ROOT
from tests.support.sizes import size

PROGRAM = "from tests.compat.stored_values import answer; answer()"

RECOVERED = ("User(", "MultiDict(", "QueryDict(", "Former(", "after(Stock(", "[after(Priced(", "after(Summed(")
"""The values that 0.13.0 wrote in full, but could not load."""

DOUBLED = ("Tally(", "Postings(")
"""The values whose items 0.14.0 and 0.15.0 double in a later release's snapshot, as Compatibility says."""


@pytest.mark.parametrize("release", RELEASES[RELEASES.index("3dd708b") :])
def test_the_releases_share_snapshots_and_report_no_divergence(tmp_path, release):
    path = os.pathsep.join(map(str, (sources_of(release, tmp_path), ROOT)))
    ours = [(snapshot_of(case), digests_of(case)) for case in CORPUS]
    environment = os.environ | {"PYTHONPATH": path}
    output = subprocess.check_output([sys.executable, "-c", PROGRAM], input=pickle.dumps(ours), env=environment)
    for case, (_, digests), result in zip(CORPUS, ours, pickle.loads(output), strict=True):
        snapshot, their_digests, their_verdict, after_restart, after_rollback = result
        expected = case.read(case.make())
        assert compare(digests, their_digests, Box)[0] == their_verdict == [], case
        is_doubled = release in ("48d8362", "d908cee") and case.source.startswith(DOUBLED)
        if after_restart is not None and not is_doubled:
            assert after_rollback in (after_restart, expected), case
        if release == "3dd708b" and case.source.startswith(RECOVERED):
            assert after_restart != expected, case
        if after_restart == expected or case.source.startswith(RECOVERED):
            assert read(case, snapshot) == expected, case


@pytest.mark.parametrize("count", size([60], [1, 60]))
@pytest.mark.parametrize("release", RELEASES[-2:])
def test_a_restore_differs_from_a_previous_release_only_where_that_was_wrong(tmp_path, release, count):
    path = os.pathsep.join(map(str, (sources_of(release, tmp_path), ROOT)))
    program = f"from tests.compat.stored_values import answer_with_rows; answer_with_rows({count})"
    output = subprocess.check_output([sys.executable, "-c", program], env=os.environ | {"PYTHONPATH": path})
    for case, (snapshot, theirs) in zip(CORPUS, pickle.loads(output), strict=True):
        stored = [case.read(case.make())] * count
        assert read_rows(case, snapshot) in (theirs, stored), case
        assert read_rows(case, store_rows(case, count)) in (theirs, stored), case
