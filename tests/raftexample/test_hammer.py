"""hammer as a program, against scripted nodes."""

import asyncio
import json
import os
import pty
import re
import signal
import subprocess
import sys
from collections.abc import Callable
from functools import partial
from typing import Any, cast

import grpc
import pytest

from pyraft_lite.core.entry import Entry, EntryType
from pyraft_lite.core.errors import CommandTooLargeError, LeadershipLostError, NotLeaderError, RaftError
from pyraft_lite.runtime.reports.values import State
from raftexample.application import ExampleService, WordTracker
from raftexample.dutch import number_word
from raftexample.report import Run
from tests.node.scripted_raft import ScriptedRaft, run, serving
from tests.support import forks
from tests.support.certificates import Authority
from tests.support.example_cluster import program
from tests.support.platforms import needs_linux
from tests.support.programs import run_here
from tests.support.timing import growing_timeouts, until

LINE = (
    'read_at_index:{} best_words:"éénduizend negenhonderdnegenennegentig" '
    'best_words:"éénduizend negenhonderdnegenenzeventig" best_words:"éénduizend negenhonderdzevenennegentig"\n'
)
SUMMARY = re.compile(
    r"latency: p50 [\d,.]+ ms, p90 [\d,.]+ ms, p99 [\d,.]+ ms, p99.9 [\d,.]+ ms, max [\d,.]+ ms\n"
    r"longest time without a response: [\d.]+ s, from [\d.]+ s on\n"
    r"leader: (.+)\n"
)
ALL_WORDS = {number_word(number) for number in range(1, 2000)}


class Cluster:
    """Nodes that share one log, of which one leads. ``at`` holds callbacks by number of words in the log."""

    def __init__(self, nodes: int = 1) -> None:
        self.log: list[str] = []
        self.tracker = WordTracker()
        self.at: dict[int, Callable[[], RaftError | None]] = {}
        self.nodes: list[ScriptedRaft] = []
        for number in range(nodes):
            node = ScriptedRaft(State.FOLLOWER if number else State.LEADER)
            node.outcomes["apply"] = lambda data, _, node=node: self._apply(node, data)
            self.nodes.append(node)

    def _apply(self, node: ScriptedRaft, data: bytes) -> RaftError | int:
        if node.state is not State.LEADER:
            return NotLeaderError()
        if (happens := self.at.pop(len(self.log), None)) and (error := happens()):
            return error
        self.log.append(data.decode())
        for each in self.nodes:
            each.applied_index = len(self.log)
        self.tracker.apply(Entry(len(self.log), 1, EntryType.COMMAND, data))
        return len(self.log)

    def lead(self, number: int) -> None:
        """Makes this node the leader."""
        for node in self.nodes:
            if node.state is State.LEADER:
                node.become(State.FOLLOWER)
        self.nodes[number].become(State.LEADER)

    def lose_to(self, number: int) -> RaftError:
        """Moves the leadership to another node; returns the error that a call under way gets."""
        self.lead(number)
        return LeadershipLostError()

    def service(self, number: int) -> ExampleService:
        return ExampleService(self.nodes[number], self.tracker)


async def hammer(*arguments: str) -> tuple[int, str, str]:
    """Runs hammer; returns its exit code, stdout, and stderr without the summary of a successful run."""
    code, output, errors = await run("hammer", *arguments)
    if code == 0:
        assert SUMMARY.match(errors)
    return code, output, SUMMARY.sub("", errors)


async def test_leadership_may_move_and_calls_may_be_lost_meanwhile():
    cluster = Cluster(2)
    cluster.at = {at: partial(cluster.lose_to, number) for at, number in ((100, 1), (500, 0), (501, 1), (1990, 0))}
    async with (
        serving(cluster.nodes[0], cluster.service(0)) as one,
        serving(cluster.nodes[1], cluster.service(1)) as other,
    ):
        result = await hammer("--target", f"{one},{other}")
    assert result == (0, LINE.format(1999), "")
    assert set(cluster.log) == ALL_WORDS
    assert not cluster.at


async def test_the_report_shows_a_change_of_leaders(tmp_path):
    cluster = Cluster(2)
    full = asyncio.Event()
    hold: asyncio.Future[int] = asyncio.get_running_loop().create_future()

    def stop_answering() -> None:
        cluster.nodes[0].outcomes["apply"] = hold
        full.set()

    cluster.at = {300: stop_answering}
    async with serving(cluster.nodes[1], cluster.service(1)) as other:
        async with serving(cluster.nodes[0], cluster.service(0)) as one:
            flags = ("--target", f"multi:///{one},{other}", "--report", str(tmp_path / "run.html"))
            hammered = asyncio.create_task(run("hammer", *flags))
            await full.wait()
        cluster.lead(1)
        code, output, errors = await hammered
    assert (code, output) == (0, LINE.format(len(cluster.log)))
    assert set(cluster.log) == ALL_WORDS
    summary = SUMMARY.fullmatch(errors)
    assert summary
    assert re.fullmatch(rf"{one}, {other} from [\d.]+ s on", summary[1])
    report = (tmp_path / "run.html").read_text()
    assert "1,999 words in" in report
    assert re.search(rf">from [\d.]+ s</th><td>{one}<.*>1: from [\d.]+ s</th><td>{other}<", report)
    assert report.count('<line class="change"') == 2, "one change in two charts"


async def test_a_word_that_is_refused_ends_it_with_the_reason():
    cluster = Cluster()
    cluster.at = {10: lambda: CommandTooLargeError("too large")}
    async with serving(cluster.nodes[0], cluster.service(0)) as address:
        result = await hammer("--target", address)
    assert (result[0], result[1].startswith("acknowledged:"), result[2]) == (
        1,
        True,
        "hammer: INVALID_ARGUMENT: too large\n",
    )


async def test_get_words_that_fails_ends_it_with_the_reason():
    cluster = Cluster()

    class NoReading(ExampleService):
        async def GetWords(self, request: object, context: object) -> None:  # type: ignore[override]
            await context.abort(grpc.StatusCode.INTERNAL, "no reading")  # type: ignore[attr-defined]

    async with serving(cluster.nodes[0], NoReading(cluster.nodes[0], cluster.tracker)) as address:
        result = await hammer("--target", address, "--mode", "stream")
    assert result == (1, "", "hammer: INTERNAL: no reading\n")


async def test_it_gives_up_without_a_leader_or_node():
    async with serving(ScriptedRaft(State.FOLLOWER)) as address:
        code, output, errors = await hammer("--target", address, "--timeout", "0.3")
    assert (code, output) == (1, "")
    assert re.fullmatch(rf"hammer: no response within 0.3 s: .*\nhint: .* raftadmin {address} status\n", errors)
    for timeout in growing_timeouts(0.3):
        code, output, errors = await hammer("--target", address, "--timeout", str(timeout))
        if "refuses connections" in errors:
            break
    assert (code, output) == (1, "")
    assert f"hammer: no response within {timeout:g} s: {address} refuses connections\n" in errors


@pytest.mark.parametrize("target", ["", "localhost", "multi:///", "foo:///localhost:1"])
async def test_an_invalid_target_is_an_error_with_the_valid_form(target):
    assert await hammer("--target", target) == (
        1,
        "",
        f"hammer: invalid target {target!r}: want host:port, or a list: host:port,host:port,…\n",
    )


@pytest.mark.parametrize("concurrency", ["1", "100"])
@pytest.mark.parametrize("mode", ["unary", "stream"])
async def test_all_words_are_added_whatever_the_concurrency(mode, concurrency):
    cluster = Cluster()
    async with serving(cluster.nodes[0], cluster.service(0)) as address:
        result = await hammer("--target", address, "--mode", mode, "--concurrency", concurrency)
    assert result == (0, LINE.format(1999), "")
    assert len(cluster.log) == 1999
    assert set(cluster.log) == ALL_WORDS


async def test_leadership_may_move_while_words_are_streamed():
    cluster = Cluster(2)
    cluster.at = {at: partial(cluster.lose_to, number) for at, number in ((100, 1), (500, 0), (501, 1), (1990, 0))}
    async with (
        serving(cluster.nodes[0], cluster.service(0)) as one,
        serving(cluster.nodes[1], cluster.service(1)) as other,
    ):
        code, output, errors = await hammer("--target", f"multi:///{one},{other}", "--mode", "stream")
    assert (code, errors) == (0, "")
    # Those whose answers were lost are there twice.
    longest = f'best_words:"{number_word(1999)}" '
    assert output.startswith(f"read_at_index:{len(cluster.log)} {longest}")
    assert set(cluster.log) == ALL_WORDS
    assert not cluster.at


async def test_a_refused_streamed_word_ends_the_run():
    cluster = Cluster()

    def refuse() -> RaftError:
        """Each time, since a client may send the word again before it learns why its stream ended."""
        cluster.at[1000] = refuse
        return CommandTooLargeError("too large")

    cluster.at = {1000: refuse}
    async with serving(cluster.nodes[0], cluster.service(0)) as address:
        result = await hammer("--target", address, "--mode", "stream", "--concurrency", "1")
    assert (result[0], result[2]) == (1, "hammer: INVALID_ARGUMENT: request 11: too large\n")
    assert result[1].startswith("acknowledged:1000 ")


@pytest.mark.parametrize("mode", ["unary", "stream"])
async def test_words_are_added_for_a_while_and_the_figures_printed(mode):
    cluster = Cluster()
    flags = ("--mode", mode, "--duration", "0.3", "--size", "20")
    async with serving(cluster.nodes[0], cluster.service(0)) as address:
        code, output, errors = await hammer("--target", address, *flags)
        assert (code, errors) == (0, "")
        figures = re.fullmatch(
            r"acknowledged:(\d+) words_per_second:([\d.]+) p50_ms:([\d.]+) p99_ms:([\d.]+) errors:0\n", output
        )
        assert figures
        assert int(figures[1]) == len(cluster.log) == len(set(cluster.log)) > 0
        assert all(float(figure) > 0 for figure in figures.groups())
        assert {len(word) for word in cluster.log} == {20}
        before = len(cluster.log)
        code, output, errors = await hammer("--target", address, *flags, "--json")
    assert (code, errors) == (0, "")
    summary = json.loads(output)
    assert summary["acknowledged"] == len(cluster.log) - before
    assert list(summary) == ["acknowledged", "words_per_second", "p50_ms", "p99_ms", "errors", "first_error"]
    assert (summary["errors"], summary["first_error"]) == (0, "")


@pytest.mark.parametrize("mode", ["unary", "stream"])
async def test_a_rate_adds_exactly_the_words_due(mode):
    cluster = Cluster()
    flags = ("--mode", mode, "--duration", "0.5", "--rate", "400", "--json")
    async with serving(cluster.nodes[0], cluster.service(0)) as address:
        code, output, errors = await hammer("--target", address, *flags)
    assert (code, errors) == (0, "")
    assert json.loads(output)["acknowledged"] == len(cluster.log) == 200
    assert {len(word) for word in cluster.log} == {16}


async def test_failed_words_are_counted_and_explained(tmp_path):
    follower = ScriptedRaft(State.FOLLOWER)
    for mode in ("unary", "stream"):
        flags = ("--mode", mode, "--duration", "0.2", "--timeout", "0.3", "--concurrency", "1", "--size", "3")
        async with serving(follower) as address:
            report = ("--report", str(tmp_path / "run.html"))
            code, output, errors = await hammer("--target", address, *flags, *report)
        assert code == 1
        assert re.fullmatch(r"acknowledged:0 words_per_second:0.0 p50_ms:None p99_ms:None errors:[1-9]\d*\n", output)
        assert re.fullmatch(r"hammer: \d+ words failed, the first with: no response within 0.3 s\n", errors)
        assert ">0 words in" in (tmp_path / "run.html").read_text()


async def test_a_report_may_go_to_a_named_pipe(tmp_path):
    cluster, pipe = Cluster(), tmp_path / "run.html"
    os.mkfifo(pipe)
    reader = await asyncio.create_subprocess_exec("cat", pipe, stdout=asyncio.subprocess.PIPE)
    async with serving(cluster.nodes[0], cluster.service(0)) as address:
        process = await hammer_process("--target", address, "--duration", "0.2", "--report", str(pipe))
        report, _ = await reader.communicate()
        if not report:
            process.kill()  # It would wait forever for a second reader.
        await process.communicate()
    assert b" words in" in report
    assert process.returncode == 0


async def test_an_unwritable_report_is_an_early_error():
    expected = "hammer: [Errno 2] No such file or directory: 'nowhere/run.html'\n"
    assert await hammer("--report", "nowhere/run.html") == (1, "", expected)


@pytest.mark.parametrize("name", ["new.html", "old.html", "link.html"])
async def test_a_failed_run_neither_creates_nor_changes_its_report(name, tmp_path):
    (tmp_path / "old.html").write_text("the previous report")
    (tmp_path / "link.html").symlink_to("missing.html")
    async with serving(ScriptedRaft()) as address:  # serves no Example
        result = await hammer("--target", address, "--report", str(tmp_path / name))
    assert result == (1, "", "hammer: UNIMPLEMENTED: Method not found!\n")
    assert sorted(each.name for each in tmp_path.iterdir()) == ["link.html", "old.html"]
    assert (tmp_path / "old.html").read_text() == "the previous report"


def stopping_at(cluster, words):
    """Lets the cluster stop answering after so many words. Returns an event that is set then."""
    has_stopped = asyncio.Event()

    def stop_answering() -> None:
        cluster.nodes[0].outcomes["apply"] = asyncio.get_running_loop().create_future()
        has_stopped.set()

    cluster.at = {words - 1: stop_answering}
    return has_stopped


async def test_a_killed_run_leaves_no_empty_report(tmp_path):
    has_stopped = stopping_at(cluster := Cluster(), 50)
    async with serving(cluster.nodes[0], cluster.service(0)) as address:
        process = await hammer_process("--target", address, "--report", str(tmp_path / "run.html"))
        await has_stopped.wait()
        process.kill()
        await process.communicate()
    assert not (tmp_path / "run.html").exists()


@pytest.mark.parametrize("flags", [[], ["--duration", "600"]])
@pytest.mark.parametrize("first", [signal.SIGINT, signal.SIGTERM], ids=lambda number: number.name)
async def test_a_signal_says_that_it_waits_and_ctrl_c_ends_only_the_wait(first, flags, tmp_path):
    (report := tmp_path / "run.html").write_text("the previous report")
    has_stopped = stopping_at(cluster := Cluster(), 50)
    async with serving(cluster.nodes[0], cluster.service(0)) as address:
        process = await hammer_process("--target", address, "--report", str(report), "--concurrency", "1", *flags)
        await has_stopped.wait()
        await until(lambda: len(cluster.nodes[0].calls) > 50)
        process.send_signal(first)
        assert b"waiting up to 5 s for the last calls" in await process.stderr.readline()
        process.send_signal(signal.SIGINT)
        output, errors = await process.communicate()
    assert re.fullmatch(rb"acknowledged:50 .* errors:1\n", output)
    assert SUMMARY.match(errors.decode())
    assert (process.returncode, errors.endswith(b"before the load was abandoned\n")) == (1, True)
    assert ">50 words in" in report.read_text()


async def test_an_outage_until_the_timeout_keeps_the_results_so_far(tmp_path):
    stopping_at(cluster := Cluster(), 50)
    async with serving(cluster.nodes[0], cluster.service(0)) as address:
        code, output, errors = await hammer("--target", address, "--timeout", "3", "--report", str(tmp_path / "r.html"))
    assert (code, errors) == (1, "hammer: no response within 3 s\n")
    assert re.fullmatch(r"acknowledged:50 .* errors:10\n", output)
    assert "Stopped after 50 of 1999 words</p><p>First error: no response" in (tmp_path / "r.html").read_text()


async def test_a_run_without_any_answer_replaces_the_previous_report(tmp_path):
    (report := tmp_path / "run.html").write_text("the previous report")
    async with serving(ScriptedRaft(State.FOLLOWER)) as address:
        code, *_ = await hammer("--target", address, "--timeout", "0.3", "--report", str(report))
    assert (code, ">0 words in" in report.read_text()) == (1, True)


async def test_a_stopped_run_without_a_duration_is_no_success():
    cluster = Cluster()
    async with serving(cluster.nodes[0], cluster.service(0)) as address:
        process = await hammer_process("--target", address, "--concurrency", "1")
        cluster.at = {50: process.terminate}
        output, errors = await process.communicate()
    assert re.fullmatch(rf"acknowledged:{len(cluster.log)} .* errors:0\n", output.decode())
    assert (process.returncode, errors.endswith(b"stopped after %d of 1999 words\n" % len(cluster.log))) == (1, True)


async def test_a_run_says_that_it_waits_after_its_duration():
    stopping_at(cluster := Cluster(), 1)
    async with serving(cluster.nodes[0], cluster.service(0)) as address:
        process = await hammer_process("--target", address, "--duration", "1")
        line = await process.stderr.readline()
        process.kill()
        await process.communicate()
    assert line == b"hammer: the duration is over; waiting up to 60 s for the last calls\n"


@needs_linux("/dev/full")
async def test_a_report_that_cannot_be_written_does_not_cost_the_figures():
    cluster = Cluster()
    async with serving(cluster.nodes[0], cluster.service(0)) as address:
        code, output, errors = await hammer("--target", address, "--duration", "0.3", "--report", "/dev/full")
    assert (code, output.startswith(f"acknowledged:{len(cluster.log)} "), "No space left" in errors) == (1, True, True)


async def test_a_terminal_that_hangs_up_does_not_cost_the_report(tmp_path):
    cluster, begun, (terminal, other_end) = Cluster(), asyncio.Event(), pty.openpty()
    cluster.at = {50: begun.set}
    async with serving(cluster.nodes[0], cluster.service(0)) as address:
        flags = "--target", address, "--duration", "600", "--report", str(tmp_path / "run.html")
        process = await hammer_process(*flags, stdout=other_end, stderr=other_end)
        await begun.wait()
        for each in terminal, other_end:
            os.close(each)
        process.send_signal(signal.SIGHUP)
        await process.wait()
    assert f">{len(cluster.log):,} words in" in (tmp_path / "run.html").read_text()


async def test_a_permanent_error_ends_the_run():
    async with serving(ScriptedRaft()) as address:  # serves no Example
        for mode in ("unary", "stream"):
            result = await hammer("--target", address, "--mode", mode, "--duration", "60")
            assert result == (1, "", "hammer: UNIMPLEMENTED: Method not found!\n")


@pytest.mark.parametrize(
    "flags",
    [["--mode", "both"], ["--concurrency", "0"], ["--duration", "0"], ["--duration", "1", "--rate", "0"]]
    + [["--duration", "1", "--size", str(size)] for size in (0, 4 * 1024 * 1024)],
)
def test_a_value_out_of_range_is_named(flags):
    code, output, errors = run_here("hammer", *flags)
    assert (code, output) == (2, "")
    last = errors.splitlines()[-1]
    assert last.startswith(f"Error: Invalid value for '{flags[-2]}': ")
    assert "range" in last or "'unary', 'stream'" in last


@pytest.mark.parametrize("flags", [["--rate", "5"], ["--size", "5"], ["--json"]])
def test_options_that_need_a_duration_say_so(flags):
    code, output, errors = run_here("hammer", *flags)
    assert (code, output) == (2, "")
    expected = f"Error: {flags[0]} needs --duration: without it, hammer adds the words for 1 to 1999"
    assert errors.splitlines()[-1] == expected


def test_the_target_is_by_default_that_of_the_readme():
    _, output, _ = run_here("hammer", "--help")
    assert "[default:localhost:50051,localhost:50052,localhost:50053" in "".join(output.split())


def test_hammer_imports_nothing_of_a_node():
    listing = "import sys, raftexample.hammer; print(*sys.modules)"
    modules = subprocess.run([sys.executable, "-c", listing], capture_output=True, text=True, check=True).stdout.split()
    assert "raftexample.hammer" in modules
    needless = ("pyraft_lite.core", "pyraft_lite.runtime")
    assert not [module for module in modules if module.startswith(needless)]


async def hammer_on_a_terminal(*arguments: str) -> tuple[int | None, str, str]:
    """Runs hammer; returns its exit code, stdout, and everything that it showed on the terminal."""
    terminal, errors = pty.openpty()
    shown = b""
    process = await asyncio.create_subprocess_exec(
        *program("hammer"), *arguments, stdout=asyncio.subprocess.PIPE, stderr=errors
    )
    os.close(errors)
    os.set_blocking(terminal, False)

    def read() -> None:
        nonlocal shown
        try:
            shown += os.read(terminal, 65536)
        except OSError:  # The program's end is closed.
            asyncio.get_running_loop().remove_reader(terminal)

    asyncio.get_running_loop().add_reader(terminal, read)
    output, _ = await process.communicate()
    read()
    asyncio.get_running_loop().remove_reader(terminal)
    os.close(terminal)
    return process.returncode, output.decode(), shown.decode()


async def test_a_terminal_shows_the_progress():
    cluster = Cluster()
    async with serving(cluster.nodes[0], cluster.service(0)) as address:
        code, output, shown = await hammer_on_a_terminal("--target", address)
    assert (code, output) == (0, LINE.format(1999))
    assert re.search(rf"━.* words/s  p50 .* ms  p99 .* ms  leader {address}", shown)


async def test_a_terminal_shows_why_there_is_no_leader():
    for timeout in growing_timeouts(0.5):
        _, _, shown = await hammer_on_a_terminal("--target", "127.0.0.1:1", "--timeout", str(timeout))
        if "refuses connections" in shown:
            break
    assert "no leader: 127.0.0.1:1 refuses connections" in shown


async def hammer_process(*arguments: str, **options: Any) -> asyncio.subprocess.Process:
    pipe = subprocess.PIPE
    return await asyncio.create_subprocess_exec(
        *program("hammer"), *arguments, **({"stdout": pipe, "stderr": pipe} | options)
    )


@pytest.mark.parametrize(
    ("signals", "flags"),
    [([signal.SIGINT], []), ([signal.SIGTERM] * 2, ["--rate", "500"]), ([signal.SIGHUP], [])],  # `timeout` sends two.
)
async def test_a_signal_ends_a_run_early_with_its_results(signals, flags, tmp_path):
    cluster, begun = Cluster(), asyncio.Event()
    cluster.at = {50: begun.set}
    async with serving(cluster.nodes[0], cluster.service(0)) as address:
        with (output := tmp_path / "output").open("wb") as log:
            process = forks.start([*program("hammer"), "--target", address, "--duration", "600", "--json", *flags], log)
        await begun.wait()
        for each in signals:
            process.send_signal(each)
        await asyncio.to_thread(process.wait)
    (result,) = (json.loads(line) for line in output.read_text().splitlines() if line.startswith("{"))
    assert (process.returncode, result["errors"], result["acknowledged"]) == (0, 0, len(cluster.log))


async def test_a_signal_ends_a_run_without_responses():
    cluster, begun = Cluster(), asyncio.Event()
    hold: asyncio.Future[int] = asyncio.get_running_loop().create_future()

    def stop_answering() -> None:
        cluster.nodes[0].outcomes["apply"] = hold
        begun.set()

    cluster.at = {50: stop_answering}
    async with serving(cluster.nodes[0], cluster.service(0)) as address:
        impatient = (
            "import pyraft_lite.clients.load as load, raftexample.hammer as h; load.STOP_TIMEOUT = 0.5; h.main()"
        )
        command = [sys.executable, "-c", impatient, "--target", address, "--duration", "600"]
        process = await asyncio.create_subprocess_exec(*command, stdout=subprocess.PIPE, stderr=subprocess.PIPE)
        await begun.wait()
        process.send_signal(signal.SIGTERM)
        output, errors = await asyncio.wait_for(process.communicate(), 30)
    assert output.startswith(b"acknowledged:5")
    assert b"the first with: no response within 0.5 s after the load was stopped" in errors


async def test_unread_results_are_in_the_error_and_report(tmp_path):
    cluster = Cluster()
    reader, writer = os.pipe()
    os.close(reader)
    async with serving(cluster.nodes[0], cluster.service(0)) as address:
        flags = ("--duration", "0.2", "--report", str(tmp_path / "run.html"))
        process = await hammer_process("--target", address, *flags, stdout=writer)
        os.close(writer)
        _, errors = await process.communicate()
    assert process.returncode == 1
    expected = rf"hammer: cannot write to stdout: Broken pipe: acknowledged:{len(cluster.log)} .*\n"
    assert re.fullmatch(expected, SUMMARY.sub("", errors.decode()))
    assert f">{len(cluster.log):,} words in" in (tmp_path / "run.html").read_text()


@pytest.mark.parametrize(
    "locale", [{"PYTHONIOENCODING": "ascii"}, {"LC_ALL": "C", "PYTHONUTF8": "0", "PYTHONCOERCECLOCALE": "0"}]
)
async def test_results_are_printed_where_the_terminal_lacks_their_characters(locale):
    cluster = Cluster()
    async with serving(cluster.nodes[0], cluster.service(0)) as address:
        process = await hammer_process("--target", address, env=os.environ | locale)
        output, errors = await process.communicate()
    assert (process.returncode, output.decode()) == (0, LINE.format(1999).replace("é", r"\xe9")), errors


@pytest.mark.parametrize("flags", [[], ["--duration", "0.2"]])
async def test_a_node_that_requires_tls_is_named_as_the_reason(flags, tmp_path):
    async with serving(ScriptedRaft(), tls=Authority(tmp_path).tls("127.0.0.1")) as address:
        for timeout in growing_timeouts(0.5):
            code, _, errors = await hammer("--target", address, "--timeout", str(timeout), *flags)
            if "the server closed" in errors:
                break
    assert code == 1
    assert "the server closed the connection at once: it may require TLS, or reject the certificate; if" in errors


async def test_control_characters_of_a_server_do_not_reach_the_terminal():
    cluster = Cluster()
    cluster.at = {10: lambda: CommandTooLargeError("\x1b[2J\x9b2J")}
    async with serving(cluster.nodes[0], cluster.service(0)) as address:
        result = await hammer("--target", address)
    assert (result[0], result[2]) == (1, "hammer: INVALID_ARGUMENT: \\u001b[2J\\u009b2J\n")


def test_a_new_connection_to_the_leader_is_no_new_leader():
    changes = [(0.1, "a:1"), (1.0, ""), (1.1, "a:1"), (2.0, ""), (2.1, "b:1")]
    assert Run(cast(Any, None), changes).leaders() == [(0.1, "a:1"), (2.1, "b:1")]
