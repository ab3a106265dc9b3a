"""The chart in docs/reference/performance.md: writes per second by number of callers."""

import json
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import matplotlib
from matplotlib.figure import Figure
from matplotlib.ticker import LogLocator

from bench.report.results import Cases


def draw(unary: Cases, file: Path) -> None:
    """Draws the results of the workload ``unary`` as an SVG file: medians, and the range over the rounds.

    The versions and the number of cores come from the ``results.json`` in the same directory as ``file``.
    """
    run = json.loads(file.with_name("results.json").read_text())["run"]
    matplotlib.rcParams["svg.fonttype"] = "none"
    matplotlib.rcParams["svg.hashsalt"] = "unary"  # Otherwise the element ids change with every drawing.
    figure = Figure(figsize=(7, 3.5), layout="constrained")
    axes = figure.subplots()
    for system in next(iter(unary.values())):
        medians, lows, highs = zip(*(systems[system]["ops/s"][:3] for systems in unary.values()), strict=True)
        below = [median - low for median, low in zip(medians, lows, strict=True)]
        above = [high - median for median, high in zip(medians, highs, strict=True)]
        axes.errorbar(list(unary), medians, [below, above], label=_label(system, run), marker="o", capsize=3)
    axes.set_title(f"Three nodes and the load generator shared {run['cores']} cores and one disk", fontsize="medium")
    axes.set(xlabel="Points are medians; bars show the range over the rounds.", ylabel="writes/s (log scale)")
    axes.set_yscale("log")
    axes.yaxis.set_minor_locator(LogLocator(subs=(2, 5)))
    axes.yaxis.set_major_formatter("{x:,.0f}")
    axes.yaxis.set_minor_formatter("{x:,.0f}")
    axes.grid(alpha=0.3, which="both")
    axes.legend()
    figure.savefig(file, metadata={"Date": None})


def _label(system: str, run: Mapping[str, Any]) -> str:
    """Returns the name of a peer with its version, or that of this library's example with the version of Python."""
    if system not in run:
        return f"{system} (Python {run['Python']})"
    version = re.search(r"\d+(\.\d+)+", run[system])
    return f"{system} {version[0]}" if version else system
