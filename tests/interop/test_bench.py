import json
import subprocess
import sys
from pathlib import Path

import pytest

from bench.base import on_sources
from bench.calls import unary
from bench.classes import CounterCluster, SyncObjCluster, classes
from bench.clusters import BenchCluster, GoCluster
from bench.results import Samples
from bench.values import MSGSPEC, PICKLE, ValueCluster, values
from pyraft_lite.testing.processes import LocalClusterError
from tests.interop.mixed_cluster import ROOT


def test_a_run_saves_its_results(tmp_path: Path) -> None:
    flags = ["--only", "streamed", "--rounds", "1", "--seconds", "2", "--output", str(tmp_path)]
    result = subprocess.run(
        [sys.executable, "-m", "bench", *flags], cwd=ROOT, capture_output=True, text=True, check=False
    )
    assert result.returncode == 0, result.stderr
    saved = json.loads((tmp_path / "results.json").read_text())
    assert saved["streamed"]["4 streams"]["raft-example"]["ops/s"][0] > 0
    assert "| 4 streams | raft-example |" in result.stdout


def test_go_nodes_are_measured(tmp_path: Path) -> None:
    for case, metrics in unary(GoCluster, tmp_path, seconds=0.5):
        assert all(value > 0 for value in metrics.values()), case


@pytest.mark.parametrize("system", [CounterCluster, SyncObjCluster])
def test_every_case_of_a_class_is_measured(system, tmp_path):
    measured = dict(classes(system, tmp_path, seconds=0.02))
    assert {"inside the leader, 64 threads, command", "node inside, 1 thread, local query"} <= set(measured)
    assert ("node inside, 1 task, local query" in measured) == (system is CounterCluster)
    for case, metrics in measured.items():
        assert all(value > 0 for value in metrics.values()), case


@pytest.mark.parametrize(("system", "cases"), [(ValueCluster, 6), (PICKLE, 2), (MSGSPEC, 2)])
def test_every_kind_of_record_is_measured(system, cases, tmp_path):
    measured = dict(values(system, tmp_path, seconds=0.02))
    assert bool(measured.pop("single argument, both sides", None)) == (system is ValueCluster)
    assert len(measured) == cases
    for case, metrics in measured.items():
        assert [*metrics] == ["flat µs", "nested µs", "model µs", "dict µs"]
        assert all(value > 0 for value in metrics.values()), case


@pytest.mark.parametrize(
    ("workload", "system"), [(classes, CounterCluster), (unary, BenchCluster), (values, ValueCluster)]
)
def test_the_base_runs_its_own_sources(workload, system, tmp_path):
    package = tmp_path / "src" / "pyraft_lite"
    package.mkdir(parents=True)
    (package / "__init__.py").write_text("raise SystemExit('imported from the base')")
    with pytest.raises(LocalClusterError, match="imported from the base"):
        list(workload(on_sources(system, package.parent, "base"), tmp_path / "data", 0.1))


def test_an_unknown_base_is_rejected(tmp_path):
    command = [sys.executable, "-m", "bench", "--base", "no-such-commit", "--output", tmp_path]
    result = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert result.returncode == 2
    assert "'no-such-commit' must be a commit" in result.stderr


def test_ratios_pair_the_measurements_of_a_round():
    samples = Samples()
    for new, old in [(30, 10), (40, 40), (200, 50)]:
        samples.add("classes", "new", ("case", {"calls/s": new}))
        samples.add("classes", "old", ("case", {"calls/s": old}))
    assert samples.ratios("classes", "new", "old").endswith("| case | 3.00 × (1.00–4.00) |")
