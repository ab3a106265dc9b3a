"""Makes a run the reference: ``python -m bench.report.reference [DIRECTORY]`` copies its results and rewrites the docs.

A table in the docs follows a line ``<!-- bench: NAME -->``, which names its workload, or one of ``SUMMARIES``.
``FULL_TABLES`` is the page with the table of each workload.
"""

import json
import re
import shutil
from collections.abc import Callable, Sequence
from pathlib import Path

import click

from bench.report.results import Cases, is_tie, markdown, shown, table
from bench.systems.clusters import ROOT

REFERENCE = Path("bench/results/reference")
FULL_TABLES = "docs/reference/performance.md"
PAGES = ("README.md", FULL_TABLES)

TABLE = re.compile(r"^(<!-- bench: (.+) -->\n)(?:\n(?:\|.*\n)+)?", re.MULTILINE)


def rewritten(page: str, results: dict[str, Cases]) -> str:
    """Returns the text of a page with the figures of ``results``; raises KeyError if they lack one."""

    def replace(match: re.Match[str]) -> str:
        marker, name = match.groups()
        if match[0] == marker and name not in results and name not in SUMMARIES:
            return marker  # A new workload has no table until its first run.
        return f"{marker}\n{SUMMARIES[name](results) if name in SUMMARIES else table(results[name])}\n"

    return TABLE.sub(replace, page)


def _rewritten_pages(root: Path, results: dict[str, Cases]) -> dict[str, str]:
    try:
        return {name: rewritten((root / name).read_text(), results) for name in PAGES}
    except KeyError as missing:
        advice = "run scripts/bench with all workloads and systems"
        raise click.ClickException(f"the run has no results for {missing}; {advice}") from None


def _beside_hashicorp(results: dict[str, Cases]) -> str:
    systems = ("raft-example", "hashicorp/raft")
    figures = {
        "writes/s, 1 caller": ("unary", "1 caller", "ops/s"),
        "writes/s, 64 callers": ("unary", "64 callers", "ops/s"),
        "local reads/s, 10 callers": ("reads", "10 callers", "ops/s"),
        "local reads/s, 64 callers": ("reads", "64 callers", "ops/s"),
        "ms without a write after `kill -9` of the leader": ("failover", "kill -9", "ms without a write"),
    }
    rows = [
        [title, *_compared([results[workload][case][system][metric] for system in systems])]
        for title, (workload, case, metric) in figures.items()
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


SUMMARIES: dict[str, Callable[[dict[str, Cases]], str]] = {
    "beside hashicorp/raft": _beside_hashicorp,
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
