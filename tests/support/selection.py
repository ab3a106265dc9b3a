"""Chooses the tests that ``scripts/test`` runs by default: all but the slow ones, which ``tests/slow.txt`` lists.

A new test runs by default until ``scripts/test --all --record-slow`` finds it slow. A test with the marker
``essential`` always does.
"""

import re
import zlib
from collections import defaultdict
from collections.abc import Callable
from pathlib import Path
from statistics import mean

import pytest

from tests.support.parts import parse_part

SLOW_LIST = Path("tests/slow.txt")

SLOW = 1.0
"""Seconds that the average case of a slow test takes. The other tests then need about seven minutes on two cores."""

SAMPLE = 5.0
"""Seconds for all cases of a test. A file with only slow tests keeps its fastest one by default, up to this limit."""

HEADER = "# The tests that scripts/test omits by default. To refresh the list, run scripts/test --all --record-slow.\n"


def add_options(parser: pytest.Parser) -> None:
    parser.addoption("--all", action="store_true", help="also run the slow tests")
    parser.addoption("--slow", action="store_true", help="run only the tests that the default run omits")
    parser.addoption("--record-slow", action="store_true", help=f"with --all: rewrite {SLOW_LIST} from this run")
    parser.addoption("--part", metavar="K/N", help="split the selection into N parts, and run part K")


def configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "essential: part of the default run, although it is slow")
    is_narrowed = config.args_source is pytest.Config.ArgsSource.ARGS or any(
        config.getoption(name, None) for name in ("keyword", "markexpr", "lf", "quick")
    )
    if config.getoption("record_slow"):
        omits_tests = any(config.getoption(name) for name in ("ignore", "ignore_glob", "deselect", "part"))
        if is_narrowed or omits_tests or not config.getoption("all"):
            raise pytest.UsageError("--record-slow needs the whole suite: use it with --all, and without a selection")
        if not hasattr(config, "workerinput"):
            config.pluginmanager.register(Recorder(config.rootpath / SLOW_LIST))
    elif config.getoption("slow"):
        config.pluginmanager.register(Selector(wants_slow=True))
    elif not config.getoption("all") and not is_narrowed:
        config.pluginmanager.register(Selector(wants_slow=False))
    if part := config.getoption("part"):
        config.pluginmanager.register(PartSelector(part))


def function_of(node_id: str) -> str:
    """Returns the id of a test without its parameters and its xdist group."""
    return re.split(r"[\[@]", node_id, maxsplit=1)[0]


def read_slow(root: Path) -> set[str]:
    return {line for line in (root / SLOW_LIST).read_text().splitlines() if not line.startswith("#")}


def keep_only(config: pytest.Config, items: list[pytest.Item], is_wanted: Callable[[pytest.Item], bool]) -> None:
    config.hook.pytest_deselected(items=[item for item in items if not is_wanted(item)])
    items[:] = filter(is_wanted, items)


class Selector:
    """Keeps either the default tests or all others."""

    def __init__(self, *, wants_slow: bool) -> None:
        self._wants_slow = wants_slow

    def pytest_collection_modifyitems(self, config: pytest.Config, items: list[pytest.Item]) -> None:
        slow = read_slow(config.rootpath)

        def is_slow(item: pytest.Item) -> bool:
            return function_of(item.nodeid) in slow and not item.get_closest_marker("essential")

        keep_only(config, items, lambda item: is_slow(item) == self._wants_slow)

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        if not self._wants_slow:
            terminalreporter.write_line("The slow tests were omitted. To run them too, use scripts/test --all.")


class PartSelector:
    """Keeps one of several parts of the tests. A test stays in its part when others are added or removed."""

    def __init__(self, text: str) -> None:
        try:
            self._part = parse_part(text)
        except ValueError as error:
            raise pytest.UsageError(str(error)) from None

    def pytest_collection_modifyitems(self, config: pytest.Config, items: list[pytest.Item]) -> None:
        keep_only(config, items, self._contains)

    def _contains(self, item: pytest.Item) -> bool:
        group = item.get_closest_marker("xdist_group")  # Its tests may share a cluster.
        name = group.args[0] if group else item.nodeid
        return zlib.crc32(name.encode()) % self._part.total == self._part.number - 1


class Recorder:
    """Writes the list of slow tests after a run that has passed."""

    def __init__(self, file: Path) -> None:
        self._file = file
        self._seconds: defaultdict[str, float] = defaultdict(float)

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._seconds[report.nodeid] += report.duration

    def pytest_sessionfinish(self, exitstatus: int) -> None:
        if exitstatus != pytest.ExitCode.OK:
            return
        self._file.write_text(HEADER + "".join(f"{name}\n" for name in find_slow(self._seconds)))


def find_slow(durations: dict[str, float]) -> list[str]:
    """Returns the slow test functions, given the seconds of each case."""
    files: defaultdict[str, dict[str, list[float]]] = defaultdict(dict)
    for node_id, seconds in durations.items():
        files[node_id.partition("::")[0]].setdefault(function_of(node_id), []).append(seconds)
    found = []
    for tests in files.values():
        slow = [name for name, cases in tests.items() if mean(cases) >= SLOW]
        seconds, fastest = min((sum(cases), name) for name, cases in tests.items())
        if len(slow) == len(tests) and seconds <= SAMPLE:
            slow.remove(fastest)
        found += slow
    return sorted(found)
