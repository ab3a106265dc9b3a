"""Makes a run the reference: ``python -m bench.report.reference [DIRECTORY]`` copies its results and rewrites the docs.

A table in the docs follows a line ``<!-- bench: NAME -->``, which names its workload, or one of ``SUMMARIES``.
The line that names its machine is generated with it. Each workload has its full table on one of ``PAGES``.
"""

import json
import re
import shutil
import statistics
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import click

from bench.report.results import Cases, is_tie, markdown, ratios_by_round, shown, table
from bench.systems.clusters import ROOT

REFERENCE = Path("bench/results/reference")
MAIN_PAGE = "docs/reference/performance.md"
RESULTS_PAGE = f"{REFERENCE}/README.md"
PAGES = ("README.md", MAIN_PAGE, RESULTS_PAGE)

TABLE = re.compile(r"^(<!-- bench: (.+) -->\n)(?:\n\*Machine: .*\n)?(?:\n(?:\|.*\n)+)?", re.MULTILINE)

README_FIGURES = {
    "writes/s, 1 caller": ("metadata", "writes, 1 caller", "ops/s"),
    "writes/s, 64 callers": ("metadata", "writes, 64 callers", "ops/s"),
    "writes/s, 64 connections": ("metadata", "writes, 64 connections", "ops/s"),
    "local reads/s, 64 callers": ("metadata", "reads, 64 callers", "ops/s"),
    "local reads/s, 64 connections": ("metadata", "reads, 64 connections", "ops/s"),
    "ms without a write after `kill -9` of the leader": ("failover", "kill -9", "ms without a write"),
}


class Summary(NamedTuple):
    """A table that is derived from the results of some workloads."""

    workloads: Sequence[str]
    render: Callable[[dict[str, Cases]], str]


def rewritten(page: str, results: dict[str, Cases]) -> str:
    """Returns the text of a page with the figures of ``results``; raises KeyError if they lack one."""

    def replace(match: re.Match[str]) -> str:
        marker, name = match.groups()
        if match[0] == marker and name not in results and name not in SUMMARIES:
            return marker  # A new workload has no table until its first run.
        if summary := SUMMARIES.get(name):
            workloads, figures = summary.workloads, summary.render(results)
        else:
            workloads, figures = [name], table(results[name])
        return f"{marker}\n*Machine: {_machines(results['run'], workloads)}.*\n\n{figures}\n"

    return TABLE.sub(replace, page)


def _machines(run: dict[str, Any], workloads: Sequence[str]) -> str:
    """Names the machine that ran the workloads, or that of each workload if they differ."""
    machines = {name: _machine(run.get("measured separately", {}).get(name, run)) for name in workloads}
    if len(set(machines.values())) == 1:
        return machines[workloads[0]]
    return "; ".join(f"{machine} for `{name}`" for name, machine in machines.items())


def _machine(run: dict[str, Any]) -> str:
    processor = re.sub(r"\((R|TM)\)| Processor| @ [\d.]+GHz", "", run["processor"])
    processor = re.sub(r", cpu (family \d+, model \d+)", r" (\1)", processor)
    processor = re.sub(r", cpu MHz ([\d.]+)", lambda clock: f" at {float(clock[1]) / 1000:.1f} GHz", processor)
    return f"{run['cores']}-core {processor}"


def _rewritten_pages(root: Path, results: dict[str, Cases]) -> dict[str, str]:
    try:
        return {name: rewritten((root / name).read_text(), results) for name in PAGES}
    except KeyError as missing:
        advice = "run scripts/bench with all workloads and systems"
        raise click.ClickException(f"the run has no results for {missing}; {advice}") from None


def _beside_hashicorp(results: dict[str, Cases]) -> str:
    systems = ("raft-example", "hashicorp/raft")
    rows = [
        [title, *_compared([results[workload][case][system][metric] for system in systems])]
        for title, (workload, case, metric) in README_FIGURES.items()
    ]
    return markdown(["", *systems], rows)


def _compared(figures: Sequence[Sequence[float]]) -> list[str]:
    """Returns the median of each system, and marks the systems that tie with the first."""
    ours, *peers = figures
    cells = [_rounded(ours[0])]
    for theirs in peers:
        median = _rounded(theirs[0])
        cells.append(f"{median} (tie)" if is_tie(ours, theirs) else median)
    return cells


def _rounded(value: float) -> str:
    return shown(float(f"{value:.2g}"))


def _ratios(workload: str, base: str) -> Summary:
    """Returns a summary with the median ratios of the other systems to ``base``."""
    titles = {
        "ops/s": "throughput",
        "p50 ms": "p50 latency",
        "p99 ms": "p99 latency",
        "leader CPU µs/op": "leader CPU per call",
    }

    def render(results: dict[str, Cases]) -> str:
        rows = [
            [case, system, *(_median_ratio(metrics[name], systems[base][name]) for name in titles)]
            for case, systems in results[workload].items()
            for system, metrics in systems.items()
            if system != base
        ]
        return markdown(["", "", *titles.values()], rows)

    return Summary([workload], render)


def _median_ratio(figures: Sequence[float], base: Sequence[float]) -> str:
    _, _, _, *rounds = figures
    _, _, _, *base_rounds = base
    if len(rounds) != len(base_rounds):
        raise click.ClickException("a round of the run has failed, so its ratios do not pair up; repeat scripts/bench")
    return f"{statistics.median(ratios_by_round(rounds, base_rounds)):.2f} ×"


SUMMARIES = {
    "beside hashicorp/raft": Summary([workload for workload, _, _ in README_FIGURES.values()], _beside_hashicorp),
    "tls ratios": _ratios("tls", base="raft-example"),
    "watches ratios": _ratios("watches", base="no watches"),
    "engines ratios": _ratios("engines", base="raft-example"),
    "forwarding ratios": _ratios("forwarding", base="to the leader"),
}


def adopt(run: Path, root: Path) -> None:
    """Makes the run in the directory ``run`` the reference of the repository at ``root``."""
    results = json.loads((run / "results.json").read_text())
    pages = _rewritten_pages(root, results)
    if run.resolve() != (root / REFERENCE).resolve():
        for name in ("unary.svg", "results.json"):
            shutil.copyfile(run / name, root / REFERENCE / name)
    for name, text in pages.items():
        (root / name).write_text(text)


def adopt_workloads(run: Path, root: Path, names: Sequence[str]) -> None:
    """Replaces only some workloads of the reference, and records the run that they come from."""
    new = json.loads((run / "results.json").read_text())
    file = root / REFERENCE / "results.json"
    results = json.loads(file.read_text())
    for name in names:
        if name not in new:
            raise click.ClickException(f"{run} has no results for {name!r}; run scripts/bench --only {name}")
        results[name] = new[name]
        results["run"].setdefault("measured separately", {})[name] = new["run"]
    pages = _rewritten_pages(root, results)
    if "unary" in names:
        shutil.copyfile(run / "unary.svg", root / REFERENCE / "unary.svg")
    file.write_text(json.dumps(results, indent=1, ensure_ascii=False) + "\n")
    for name, text in pages.items():
        (root / name).write_text(text)


@click.command()
@click.option("--only", multiple=True, metavar="WORKLOAD", help="Replace only this workload's results; repeatable.")
@click.argument("run", type=click.Path(exists=True, path_type=Path), default=ROOT / "build/bench/results")
def main(only: tuple[str, ...], run: Path) -> None:
    """Makes the results in the directory RUN the reference, by default those of the last run of scripts/bench."""
    if only:
        adopt_workloads(run, ROOT, only)
    else:
        adopt(run, ROOT)


if __name__ == "__main__":
    main()
