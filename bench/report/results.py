"""Results of a run: medians over the rounds, as JSON and as tables in Markdown."""

import statistics
from collections import defaultdict
from collections.abc import Mapping, Sequence

Measurement = tuple[str, Mapping[str, float]]
"""A case, such as "10 callers", and its metrics by name and unit."""

Cases = dict[str, dict[str, dict[str, list[float]]]]
"""The results of a workload by case, system and metric: the median, the lowest and the highest value, followed by the
value of each round."""

LEAD = 0.8
"""The share of the rounds that a system must win to lead. Of two equal systems, one wins at least 12 of 15 rounds in
3.5 % of all runs."""


class Samples:
    """The measurements of all rounds."""

    def __init__(self) -> None:
        self._values: defaultdict[tuple[str, str, str, str], list[float]] = defaultdict(list)

    def add(self, workload: str, system: str, measurement: Measurement) -> None:
        """Adds a measurement of one round."""
        case, metrics = measurement
        for metric, value in metrics.items():
            self._values[workload, case, system, metric].append(value)

    def summary(self) -> dict[str, Cases]:
        """Returns the results by workload."""
        results: dict[str, Cases] = {}
        for (workload, case, system, metric), values in self._values.items():
            metrics = results.setdefault(workload, {}).setdefault(case, {}).setdefault(system, {})
            figures = statistics.median(values), min(values), max(values), *values
            metrics[metric] = [round(value, 3) for value in figures]
        return results

    def ratios(self, workload: str, system: str, base: str) -> str:
        """Returns a table of the ratios of ``system`` to ``base``: their median and range over the rounds.

        Cases that ``base`` lacks are left out.
        """
        cases: defaultdict[str, dict[str, str]] = defaultdict(dict)
        for (name, case, title, metric), values in self._values.items():
            if (name, title) == (workload, system) and (name, case, base, metric) in self._values:
                ratios = ratios_by_round(values, self._values[name, case, base, metric])
                cases[case][metric] = (
                    f"{statistics.median(ratios):.2f} × ({ratios[0]:.2f}–{ratios[-1]:.2f})" if ratios else ""
                )
        names = dict.fromkeys(name for cells in cases.values() for name in cells)
        rows = [[case, *(cells.get(name, "") for name in names)] for case, cells in cases.items()]
        return markdown(["", *names], rows)


def ratios_by_round(values: Sequence[float], divisors: Sequence[float]) -> list[float]:
    """Returns the ratio of each round, sorted. A machine whose speed drifts affects both sides of a round alike."""
    return sorted(value / divisor for value, divisor in zip(values, divisors, strict=True) if divisor)


def is_tie(ours: Sequence[float], theirs: Sequence[float]) -> bool:
    """Returns whether neither of two systems leads, given their figures for one metric in ``Cases``.

    The systems are compared round by round, since their ranges only widen with more rounds.
    """
    _, our_lowest, our_highest, *our_rounds = ours
    _, their_lowest, their_highest, *their_rounds = theirs
    if len(our_rounds) != len(their_rounds):  # After a failure, the rounds no longer pair up.
        return our_lowest <= their_highest and their_lowest <= our_highest
    pairs = list(zip(our_rounds, their_rounds, strict=True))
    higher = sum(our > their for our, their in pairs)
    lower = sum(our < their for our, their in pairs)
    return max(higher, lower) < LEAD * len(pairs)


def table(cases: Cases) -> str:
    """Returns the medians of a workload as a table in Markdown."""
    rows = [(case, system, metrics) for case, systems in cases.items() for system, metrics in systems.items()]
    names = dict.fromkeys(name for _, _, metrics in rows for name in metrics)
    lines = [
        [case, system, *(_cell(name, metrics[name][0]) if name in metrics else "" for name in names)]
        for case, system, metrics in rows
    ]
    return markdown(["", "", *names], lines)


def _cell(metric: str, value: float) -> str:
    # Two significant digits would hide the difference between 1.0 and 1.04 round trips.
    return f"{value:.2f}" if metric.endswith(("round trips", "ratio")) else shown(value)


def markdown(header: Sequence[str], rows: Sequence[Sequence[str]]) -> str:
    """Returns a table in Markdown."""
    return "\n".join(f"| {' | '.join(line)} |" for line in (header, ["---"] * len(header), *rows))


def shown(value: float) -> str:
    """Formats a figure as an integer, or with two significant digits if it is small."""
    return f"{value:,.0f}" if abs(value) >= 10 else f"{value:.2g}"
