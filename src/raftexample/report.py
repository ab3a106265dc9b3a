"""The results of a run of hammer: a summary in three lines, and an HTML page."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from datetime import datetime
from html import escape
from itertools import pairwise
from math import ceil, floor, log10
from pathlib import Path
from string import Template

from pyraft_lite import LoadResult

FEW_WORDS = 20
"""With fewer words in an interval of under a second, its rate would show only whether a word happened to fall there."""

_LATENCY = (
    '<h2>Latency <small>in ms, logarithmic: <span class="key">p50</span> <span class="key p99">p99</span></small></h2>'
)


@dataclass(frozen=True, slots=True)
class Run:
    """A load, and the leaders during it.

    Attributes:
        result: The result of the load.
        changes: When the leader changed, in seconds since the beginning, and its address, which is empty for none.
        failure: The error that has ended the load early, or an empty string.
    """

    result: LoadResult
    changes: list[tuple[float, str]]
    failure: str = ""

    def leaders(self) -> list[tuple[float, str]]:
        """Returns when each leader was found. A new connection to the same leader does not count."""
        found = [change for change in self.changes if change[1]]
        return found[:1] + [new for old, new in pairwise(found) if new[1] != old[1]]


def summary(run: Run) -> str:
    """Returns the latency, the longest time without a response, and the leaders."""
    latency = ", ".join(f"{name} {value:,.1f} ms" for name, value in run.result.latency_ms.items())
    gap, start = run.result.longest_gap
    (_, first), *others = run.leaders()
    changes = "".join(f", {address} from {time:.2f} s on" for time, address in others)
    return (
        f"latency: {latency}\n"
        f"longest time without a response: {gap:.2f} s, from {start:.2f} s on\n"
        f"leader: {first}{changes}"
    )


def html_report(run: Run, parameters: Iterable[tuple[str, object]], shortfall: str = "") -> str:
    """Returns a page that needs no other file. ``shortfall`` says how a run has ended early."""
    result = run.result
    remarks = shortfall.capitalize(), result.first_error and f"First error: {result.first_error}"
    width = result.responses.width
    while width < 1 and width * result.per_second < FEW_WORDS:
        width *= 2
    starts = [number * width for number in range(max(1, int(result.seconds / width)))]
    ends = [*starts[1:], result.seconds]  # So the last interval may be up to twice as long.
    parts = [result.responses.between(start, end) for start, end in zip(starts, ends, strict=True)]
    rates = [part.count / (end - start) for part, start, end in zip(parts, starts, ends, strict=True)]
    latencies = [part.latency_ms() for part in parts]
    medians, p99s = ([latency.get(name) for latency in latencies] for name in ("p50", "p99"))

    rate_ticks = _ticks(max(1, *rates), 4)
    line = _steps(ends, [rate / rate_ticks[-1] for rate in rates])
    rate_paths = f'<path class="area" d="{line}V100H0Z"/><path d="{line}"/>'
    lowest = floor(log10(min(filter(None, medians), default=1)))
    decades = max(1, ceil(log10(max(filter(None, p99s), default=1))) - lowest)
    ms_ticks = [10.0**power for power in range(lowest, lowest + decades + 1)]
    lines = [_steps(ends, [ms and (log10(ms) - lowest) / decades for ms in each]) for each in (medians, p99s)]
    ms_paths = f'<path class="p99" d="{lines[1]}"/><path d="{lines[0]}"/>'
    return Template(Path(__file__).with_suffix(".html").read_text("utf-8")).substitute(
        title=f"{result.acknowledged:,} words in {result.seconds:.1f}&nbsp;s",
        date=f"{datetime.now().astimezone():%d %B %Y, %H:%M %Z}".removeprefix("0"),
        rate=f"{result.per_second:,.0f}",
        p50=f"{result.latency_ms['p50']:,.1f} ms" if result.latency_ms else "–",
        reason="".join(f"<p>{escape(each)}</p>" for each in remarks if each),
        gap=f"{result.longest_gap[0]:.2f}",
        changes=max(0, len(run.leaders()) - 1),
        errors=f"{result.errors:,}",
        throughput=_chart(run, "Words per second over time", rate_ticks, rate_paths),
        latency=_LATENCY + _chart(run, "Latency over time", ms_ticks, ms_paths) if result.acknowledged else "",
        percentiles=_table("Latency", ((name, f"{value:,.1f} ms") for name, value in result.latency_ms.items())),
        leaders=_table(
            "Leaders",
            (
                (f"{number}: from {time:.2f} s" if number else f"from {time:.2f} s", address)
                for number, (time, address) in enumerate(run.leaders())
            ),
        ),
        parameters=_table(
            "Parameters",
            ((name, f"{value:g}" if isinstance(value, float) else value) for name, value in parameters if value),
        ),
        intervals=_rows(
            (f"{start:.2f} s", f"{rate:,.0f}", *(f"{ms:,.1f}" if ms else "–" for ms in pair))
            for start, rate, *pair in zip(starts, rates, medians, p99s, strict=True)
        ),
    )


def _chart(run: Run, label: str, ticks: Sequence[float], paths: str) -> str:
    """Returns a chart with ticks at equal distances on the left, and a mark for each change of leader."""
    seconds = run.result.seconds

    def at(time: float) -> str:
        return f"{100 * time / seconds:.2f}%"

    grid = "".join(
        f'<line x2="100%" y1="{y:.2f}%" y2="{y:.2f}%"/><text class="y" x="-8" y="{y:.2f}%" dy=".35em">{tick:,g}</text>'
        for tick, y in ((tick, 100 - 100 * number / (len(ticks) - 1)) for number, tick in enumerate(ticks))
    )
    grid += "".join(
        f'<text class="x" x="{at(time)}" y="100%" dy="1.5em">{time:g} s</text>' for time in _ticks(seconds, 6)[:-1]
    )
    lost = "".join(
        f'<rect class="lost" x="{at(start)}" width="{at(min(end, seconds) - start)}" height="100%"/>'
        for (start, address), (end, _) in pairwise([*run.changes, (seconds, "")])
        if not address and start < seconds  # Closing the channel loses the leader after the load has finished.
    )
    marks = "".join(
        f'<line class="change" x1="{at(time)}" x2="{at(time)}" y2="100%"/>'
        f'<text class="number" x="{at(time)}" y="-6">{number}</text>'
        for number, (time, _) in enumerate(run.leaders())
        if number
    )
    plot = f'<svg viewBox="0 0 {seconds} 100" preserveAspectRatio="none">{paths}</svg>'
    return f'<svg class="chart" role="img" aria-label="{label}">{lost}{grid}{plot}{marks}</svg>'


def _steps(ends: Sequence[float], heights: Sequence[float | None]) -> str:
    """Returns the path of a line with a step for each height from 0 to 1, interrupted where there is none."""
    path, previous = "", None
    for start, end, height in zip([0, *ends], ends, heights, strict=False):
        if height is not None:
            path += f"{'V' if previous is not None else f'M{start:g} '}{100 - 100 * height:.1f}H{end:g}"
        previous = height
    return path


def _ticks(highest: float, count: int) -> list[float]:
    """Returns about ``count`` round numbers at equal distances, from 0 to at least ``highest``."""
    power = 10.0 ** floor(log10(highest / count))
    step = next(step for step in (power, 2 * power, 5 * power, 10 * power) if step * count >= highest)
    return [number * step for number in range(ceil(highest / step) + 1)]


def _table(title: str, rows: Iterable[Sequence[object]]) -> str:
    """Returns a section with a table, or nothing without rows."""
    content = _rows(rows)
    return content and f"<section><h2>{title}</h2><table>{content}</table></section>"


def _rows(rows: Iterable[Sequence[object]]) -> str:
    """Returns rows of a table, each with its name in front."""
    return "".join(
        f'<tr><th scope="row">{escape(str(name))}</th>{"".join(map(_cell, cells))}</tr>' for name, *cells in rows
    )


def _cell(value: object) -> str:
    """Returns a cell of a table. A list of addresses wraps after its commas, not within an address."""
    return f"<td>{escape(str(value)).replace(',', ',<wbr>')}</td>"
