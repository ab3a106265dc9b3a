"""The benchmark's figures in the docs are those of the reference run, and `bench.report.reference` updates them."""

import json
import re
import shutil

import click
import pytest

from bench.report.reference import (
    MAIN_PAGE,
    PAGES,
    REFERENCE,
    RESULTS_PAGE,
    SUMMARIES,
    TABLE,
    adopt,
    adopt_workloads,
    rewritten,
)
from bench.report.results import Samples, table
from tests.docs.walk_through import ROOT

KEPT = json.loads((ROOT / REFERENCE / "results.json").read_text())


@pytest.mark.parametrize("name", PAGES)
def test_a_page_shows_the_reference_run(name):
    page = (ROOT / name).read_text()
    assert rewritten(page, KEPT) == page


@pytest.mark.parametrize("name", PAGES)
def test_each_table_names_its_client(name):
    page = (ROOT / name).read_text()
    captions = {each[2]: page[: each.start()].rstrip().splitlines()[-1] for each in TABLE.finditer(page)}
    assert captions
    assert [table for table, caption in captions.items() if not caption.startswith("*Client: ")] == []


def test_every_workload_of_the_reference_run_has_one_table():
    tables = [each for name in PAGES for each in TABLE.finditer((ROOT / name).read_text())]
    assert sorted(each[2] for each in tables if each[0] != each[1]) == sorted([*KEPT.keys() - {"run"}, *SUMMARIES])


def test_a_table_names_the_machine_of_each_of_its_workloads():
    xeon = {"cores": 2, "processor": "Intel(R) Xeon(R) Processor @ 2.00GHz, cpu family 6, model 85, cpu MHz 1995.311"}
    results = KEPT | {"run": {"cores": 8, "processor": "aarch64", "measured separately": {"metadata": xeon}}}
    named = "2-core Intel Xeon (family 6, model 85) at 2.0 GHz"
    expected = {
        "unary": "8-core aarch64",
        "metadata": named,
        "beside hashicorp/raft": f"{named} for `metadata`; 8-core aarch64 for `failover`",
    }
    for name, machine in expected.items():
        assert f"\n*Machine: {machine}.*\n" in rewritten(f"<!-- bench: {name} -->\n", results)


def test_ratios_divide_by_the_base_system_in_the_same_round():
    samples = Samples()
    rounds = {"to the leader": [400, 800, 500], "through a follower": [100, 200, 400]}
    others = {
        "to the leader": {"p50 ms": 2, "p99 ms": 4, "leader CPU µs/op": 100},
        "through a follower": {"p50 ms": 6, "p99 ms": 8, "leader CPU µs/op": 110},
    }
    for system, rates in rounds.items():
        for rate in rates:
            samples.add("forwarding", system, ("1 caller", {"ops/s": rate, **others[system]}))
    page = rewritten("<!-- bench: forwarding ratios -->\n", KEPT | samples.summary())
    assert page.endswith("--- |\n| 1 caller | through a follower | 0.25 × | 3.00 × | 2.00 × | 1.10 × |\n")


def test_ratios_refuse_a_run_with_a_failed_round():
    samples = Samples()
    for system in ("to the leader", "through a follower", "to the leader"):
        samples.add("forwarding", system, ("1 caller", {"ops/s": 100}))
    with pytest.raises(click.ClickException, match="a round of the run has failed"):
        rewritten("<!-- bench: forwarding ratios -->\n", KEPT | samples.summary())


def test_the_method_gives_the_rounds_of_each_workload():
    rows = re.findall(r"(?m)^\| (`[^|]+`|all others) \| (\d+) \|$", (ROOT / MAIN_PAGE).read_text())
    stated = {name.strip("`"): int(rounds) for names, rounds in rows for name in names.split(", ")}
    for name in KEPT.keys() - {"run"}:
        figures = [each for case in KEPT[name].values() for system in case.values() for each in system.values()]
        rounds = min(len(each) - 3 for each in figures)  # The median and the range precede the rounds.
        assert stated.get(name, stated["all others"]) == rounds, name


def test_the_chart_names_the_versions_and_the_shared_cores(tmp_path):
    from bench.report import chart  # Otherwise each worker would spend two seconds on importing matplotlib.

    shutil.copy(ROOT / REFERENCE / "results.json", tmp_path)
    chart.draw(KEPT["unary"], tmp_path / "unary.svg")
    run = KEPT["run"]
    expected = [
        f"raft-example (Python {run['Python']})",
        f"hashicorp/raft {run['hashicorp/raft'].partition('-')[0]}",
        f"etcd {run['etcd'].split()[-1]}",
        f"shared {run['cores']} cores",
    ]
    for directory in (tmp_path, ROOT / REFERENCE):
        svg = (directory / "unary.svg").read_text()
        assert [text for text in expected if text not in svg] == []


@pytest.fixture
def repository(tmp_path):
    root = tmp_path / "repository"
    shutil.copytree(ROOT / REFERENCE, root / REFERENCE)
    for name in PAGES:
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copyfile(ROOT / name, root / name)
    return root


def prose(page):
    return [line for line in page.splitlines() if line and not line.startswith("|")]


def save_run(directory, results):
    (directory / "results.json").write_text(json.dumps(results))
    (directory / "unary.svg").write_text("<svg/>")


def test_adopting_a_run_replaces_the_figures_and_keeps_the_text(tmp_path, repository):
    def rate(value):
        return {"calls/s": [value, 0, 2 * value]}

    classes = {"only ours": {"Replicated": rate(1)}, "in both": {"Replicated": rate(11), "other": rate(22)}}
    lone_writer = {"raft-example": {"ops/s": [123, 100, 200]}, "hashicorp/raft": {"ops/s": [45_678, 40_000, 50_000]}}
    results = KEPT | {
        "classes": classes,
        "metadata": KEPT["metadata"] | {"writes, 1 caller": lone_writer},
        "failover": KEPT["failover"] | {"new case": {"raft-example": {"lost": [-1234, 0, 0]}}},
        "reads": {"get, 1 caller": {"etcd": rate(45_678), "raft-example": rate(123)}},
    }
    save_run(tmp_path, results)
    adopt(tmp_path, repository)

    pages = {name: (repository / name).read_text() for name in PAGES}
    assert "| writes/s, 1 caller | 120 | 46,000 |" in pages["README.md"]
    assert "| get, 1 caller | etcd | 45,678 |" in pages[RESULTS_PAGE]
    assert re.search(r"\| new case \| raft-example [ |]+-1,234 \|\n\n", pages[MAIN_PAGE])
    assert pages[RESULTS_PAGE].endswith(f".*\n\n{table(classes)}\n")
    assert json.loads((repository / REFERENCE / "results.json").read_text()) == results
    for name, page in pages.items():
        assert rewritten(page, results) == page
        assert prose(page) == prose((ROOT / name).read_text())


def test_adopting_one_workload_keeps_the_others(tmp_path, repository):
    network = {"30 ms": {"raft-example": {"round trips": [1.034, 1, 2]}}}
    run = {"commit": "abc", "cores": 8, "processor": "aarch64"}
    save_run(tmp_path, {"run": run, "network": network, "metadata": {}})
    for workload, missing in ("overload", "overload"), ("metadata", "writes, 1 caller"):
        with pytest.raises(click.ClickException, match=f"no results for '{missing}'"):
            adopt_workloads(tmp_path, repository, [workload])
    adopt_workloads(tmp_path, repository, ["network"])

    saved = json.loads((repository / REFERENCE / "results.json").read_text())
    assert saved["run"]["commit"] == KEPT["run"]["commit"]
    assert saved["run"]["measured separately"]["network"] == run
    assert saved == KEPT | {"run": saved["run"], "network": network}
    assert "| 30 ms | raft-example | 1.03 |\n\n" in (repository / RESULTS_PAGE).read_text()


def test_adopting_unary_replaces_the_chart(tmp_path, repository):
    save_run(tmp_path, KEPT)
    adopt_workloads(tmp_path, repository, ["unary"])
    assert (repository / REFERENCE / "unary.svg").read_text() == "<svg/>"


@pytest.mark.parametrize(
    ("rounds", "cell"),
    [
        pytest.param([11, 21, 29, 39, 49], "29 (tie)", id="three wins of five"),
        pytest.param([11, 19, 29, 39, 49], "29", id="four wins on a drifting machine"),
        pytest.param([11, 21, 31, 41, 49], "31", id="four losses"),
        pytest.param([10, 20, 30, 40, 50], "30 (tie)", id="equal"),
        pytest.param([45, 60, 70], "60 (tie)", id="failed rounds, overlapping ranges"),
        pytest.param([55, 60, 70], "60", id="failed rounds, separate ranges"),
    ],
)
def test_the_readme_shows_a_tie_as_a_tie(rounds, cell):
    samples = Samples()
    for system, values in {"raft-example": [10, 20, 30, 40, 50], "hashicorp/raft": rounds}.items():
        for value in values:
            samples.add("metadata", system, ("reads, 64 callers", {"ops/s": value}))
    results = KEPT | {name: KEPT[name] | cases for name, cases in samples.summary().items()}
    page = rewritten("<!-- bench: beside hashicorp/raft -->\n", results)
    assert f"| local reads/s, 64 callers | 30 | {cell} |" in page


def test_a_new_workload_gets_its_table_from_its_first_run():
    page = "<!-- bench: new -->\n\nText\n"
    assert rewritten(page, KEPT) == page
    assert table(KEPT["unary"]) in rewritten(page, KEPT | {"new": KEPT["unary"]})


def test_a_partial_run_is_rejected_and_changes_nothing(tmp_path, repository):
    save_run(tmp_path, {"unary": KEPT["unary"]})
    with pytest.raises(click.ClickException, match="no results for 'metadata'"):
        adopt(tmp_path, repository)
    for name in (*PAGES, REFERENCE / "results.json", REFERENCE / "unary.svg"):
        assert (repository / name).read_text() == (ROOT / name).read_text()
