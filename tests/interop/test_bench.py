import json
import subprocess
import sys
from pathlib import Path

import pytest

from bench.report.results import Samples
from bench.systems.base import on_sources
from bench.systems.clusters import BenchCluster, EchoServer, FollowerCluster, GoCluster, TlsCluster
from bench.workloads import feed, job_queue, sqlite_size
from bench.workloads.calls import engines, unary
from bench.workloads.classes import CounterCluster, classes
from bench.workloads.metadata import CASES as METADATA_CASES
from bench.workloads.metadata import ChannelCluster, forwarding, metadata, request_ids
from bench.workloads.sqlite_kv import CASES, SqliteCluster, sqlite_writes
from bench.workloads.watches import FewWatches, watches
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
    linked = subprocess.run(["go", "version", "-m", *GoCluster.program], capture_output=True, text=True, check=True)
    assert f"\tgithub.com/hashicorp/raft\tv{saved['run']['hashicorp/raft']}\t" in linked.stdout


@pytest.mark.parametrize(
    ("workload", "system"),
    [
        (unary, GoCluster),
        (engines, EchoServer),
        (forwarding, FollowerCluster),
        (metadata, TlsCluster),
        (request_ids, ChannelCluster),
        (watches, FewWatches),
    ],
)
def test_other_systems_are_measured(workload, system, tmp_path, monkeypatch):
    # A busy machine cannot finish 64 TLS handshakes within one slice.
    cases = {name: case._replace(connections=min(case.connections, 2)) for name, case in METADATA_CASES.items()}
    monkeypatch.setattr("bench.workloads.metadata.CASES", cases)
    for _, (case, metrics) in workload([system], tmp_path, seconds=1):
        assert metrics.pop("failed calls/s", 0) == 0
        assert all(value > 0 for value in metrics.values()), case


def test_every_case_of_a_class_is_measured(tmp_path):
    measured = dict(classes(CounterCluster, tmp_path, seconds=0.02))
    assert {"inside the leader, 64 threads, command", "node inside, 1 thread, local query"} <= set(measured)
    assert "node inside, 1 task, local query" in measured
    for case, metrics in measured.items():
        assert all(value > 0 for value in metrics.values()), case


def unary_alone(system, directory, seconds):
    return unary([system], directory, seconds)


@pytest.mark.parametrize(("workload", "system"), [(classes, CounterCluster), (unary_alone, BenchCluster)])
def test_the_base_runs_its_own_sources(workload, system, tmp_path):
    package = tmp_path / "src" / "pyraft_lite"
    package.mkdir(parents=True)
    (package / "__init__.py").write_text("raise SystemExit('imported from the base')")
    with pytest.raises(LocalClusterError, match="imported from the base"):
        list(workload(on_sources(system, package.parent, "base"), tmp_path / "data", 0.1))


def test_writes_of_the_sqlite_example_are_measured(tmp_path):
    measured = [each for _, each in sqlite_writes([SqliteCluster], tmp_path, seconds=1)]
    assert [case for case, metrics in measured if metrics["ops/s"] > 0] == [*CASES]


def test_the_queue_is_measured_with_and_without_a_backlog(tmp_path):
    results = job_queue.job_queue([job_queue.QueueCluster, job_queue.MediumBacklog], tmp_path, seconds=1)
    measured = {(title, case): metrics for title, (case, metrics) in results}
    assert [case for title, case in measured if title == "no backlog"] == [*job_queue.IDLE_CASES, *job_queue.CASES]
    assert [case for title, case in measured if title != "no backlog"] == ["100 B, 1 worker", "100 B, 64 workers"]
    for case, metrics in measured.items():
        assert all(value > 0 for value in metrics.values()), case


def test_a_feed_is_measured(tmp_path, monkeypatch):
    monkeypatch.setattr(feed, "CONSUMERS", [20])
    monkeypatch.setattr(feed, "BACKLOG", 2000)
    measured = dict(each for _, each in feed.feed([feed.FeedCluster], tmp_path, seconds=1))
    assert measured["20 consumers"]["median delay ms"] > 0
    assert measured["2,000 events behind"]["s to catch up"] > 0


def test_each_phase_of_a_large_database_is_measured(tmp_path, monkeypatch):
    monkeypatch.setattr(sqlite_size, "SIZES", {"1 MB": 10**6})
    monkeypatch.setattr(sqlite_size, "QUIET_SECONDS", 0.5)
    monkeypatch.setattr(sqlite_size, "AFTERMATH", 0)
    monkeypatch.setattr(sqlite_size, "WRITES_PER_SECOND", 10)  # The full rate overloads a cluster on a busy machine.
    measured = dict(sqlite_size.sqlite_size(sqlite_size.RowsCluster, tmp_path, 0))
    assert [*measured] == ["1 MB, only writes", "1 MB, snapshot", "1 MB, round", "1 MB, restart"]
    for case, metrics in measured.items():
        assert metrics.pop("failed writes", 0) == 0
        assert all(value > 0 for value in metrics.values()), case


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
        samples.add("classes", "new", ("case that the base lacks", {"calls/s": new}))
    assert samples.ratios("classes", "new", "old").endswith("| case | 3.00 × (1.00–4.00) |")
    for system, value in ("new", 1), ("old", 2):
        samples.add("classes", system, ("different metric", {"ms": value}))
    assert samples.ratios("classes", "new", "old").endswith("| different metric |  | 0.50 × (0.50–0.50) |")
