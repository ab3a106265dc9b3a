"""The page of a node, in a real browser.

``SCREENSHOT=docs/page.png scripts/monitoring -k page`` also updates the picture in docs/operations/monitoring.md.
"""

import asyncio
import os
import re
import shutil
import urllib.request
from collections.abc import Iterator
from itertools import groupby
from pathlib import Path
from typing import Any

import pytest
from axe_playwright_python.sync_playwright import Axe  # type: ignore[import-untyped]
from playwright.sync_api import Browser, Page, Route, expect, sync_playwright

from pyraft_lite.locks import Locks
from pyraft_lite.node.http import HttpServer
from pyraft_lite.testing.processes import WAIT_TIMEOUT, LocalClusterError, LocalNode, free_ports
from tests.e2e.harness import FLAGS, Cluster, add_word, finish
from tests.node.guarded_nodes import AWKWARD, difference, guarded_nodes
from tests.node.scripted_raft import ScriptedRaft
from tests.node.test_page_updates import HeldStatus
from tests.support.engines import chosen_engine

expect.set_options(timeout=1000 * WAIT_TIMEOUT)

CROWDED_HEADINGS = """() => {
    const boxes = [...document.querySelectorAll("thead th")].map(heading => {
        const text = new Range()
        text.selectNodeContents(heading)
        return text.getBoundingClientRect()
    }).filter(box => box.width)
    return boxes.slice(1).some((box, index) => box.top === boxes[index].top && box.left - boxes[index].right < 4)
}"""
"""Returns whether the texts of two column headings touch."""


class ClusterWithPages(Cluster):
    """A cluster whose nodes serve the page, if they have a port in ``http``."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory, ["nodeA", "nodeB", "nodeC"], FLAGS)
        self.http = dict(zip(self.nodes, free_ports(3), strict=True))

    def launch(self, name: str, *flags: str) -> None:
        http = ["--http_address", f"0.0.0.0:{self.http[name]}"] if name in self.http else []
        super().launch(name, *http, *flags)

    def add(self, name: str) -> None:
        self.operate(self.leader(), "AddVoter", id=name, address=self.nodes[name].address)

    def followers(self) -> list[str]:
        leader = self.leader()
        return [name for name in self.nodes if name != leader]

    def open(self, browser: Browser, name: str) -> Page:
        """Opens the page of a node."""
        page = browser.new_page(viewport={"width": 960, "height": 880})
        page.on("pageerror", lambda error: pytest.fail(str(error)))
        page.goto(f"http://127.0.0.1:{self.http[name]}/")
        expect(page.locator("#source")).to_have_text(f"Connected to {name}")
        return page


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[ClusterWithPages]:
    with ClusterWithPages(tmp_path) as cluster:
        cluster.start("nodeA", "--raft_bootstrap")
        cluster.start("nodeB")
        cluster.add("nodeB")
        yield cluster


@pytest.fixture
def three_voters(cluster: ClusterWithPages) -> ClusterWithPages:
    cluster.start("nodeC")
    cluster.add("nodeC")
    return cluster


@pytest.fixture
def browser() -> Iterator[Browser]:
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=shutil.which("chromium"))
        yield browser
        browser.close()


def expect_leader(page: Page, *names: str) -> None:
    """Waits until the page shows one of these nodes, and no other, as leader."""
    expect(page.locator("tr", has_text="Leader").locator("a")).to_have_text(re.compile("|".join(names)))


def expect_lost_source(page: Page, name: str, members: int) -> None:
    """Waits until the page says that it has lost its source, and knows nothing about the members."""
    expect(page.locator("#source")).to_have_text(f"Lost the connection to {name}")
    expect(page.locator("#headline")).to_have_text("state unknown")
    expect(page.locator("#detail")).to_contain_text("this page has lost its source")
    expect(page.locator("[data-role]")).to_have_text(["Unknown"] * members)


def record(page: Page) -> None:
    """Records from now on everything that the page shows, however briefly; see :func:`recorded`."""
    page.evaluate("""() => {
        window.states = []
        const note = () => states.push({
            source: find("source").textContent,
            headline: find("headline").textContent,
            rate: find("rate").textContent,
            roles: Object.fromEntries([...find("members").children].map(
                row => [row.querySelector("a").textContent, row.querySelector("[data-role]").textContent]
            )),
        })
        note()
        new MutationObserver(note).observe(document.body, {subtree: true, childList: true})
    }""")


def recorded(page: Page) -> list[dict[str, Any]]:
    states: list[dict[str, Any]] = page.evaluate("states")
    return states


def forward(route: Route, url: str) -> None:
    """Answers a request of the browser with what a node answers at ``url``; of a stream, with the first event."""
    with urllib.request.urlopen(url) as response:
        body = response.read() if url.endswith("/") else response.readline() + b"\n"
        route.fulfill(status=200, headers=dict(response.headers), body=body)


def check_accessibility(page: Page) -> None:
    """Checks both modes, and that a phone shows everything without scrolling sideways."""
    for scheme in ("dark", "light"):
        page.emulate_media(color_scheme=scheme)
        found = Axe().run(page)
        assert not found.violations_count, found.generate_report()
    size = page.viewport_size
    assert size is not None
    page.set_viewport_size({"width": 360, "height": 740})
    assert page.evaluate("document.documentElement.scrollWidth") == 360
    page.set_viewport_size(size)


def test_the_page_follows_the_cluster(cluster: ClusterWithPages, browser: Browser) -> None:
    page = cluster.open(browser, "nodeB")
    verdict, timeline = page.locator("#verdict"), page.locator("#milestones")
    expect(verdict).to_contain_text("tolerates no failure")

    cluster.start("nodeC")
    cluster.add("nodeC")
    expect(verdict).to_contain_text("tolerates 1 failure")
    expect(timeline).to_contain_text(f"nodeC is a voter at {cluster.nodes['nodeC'].address}")
    check_accessibility(page)
    expect(page.locator("main")).not_to_contain_text(re.compile("State:|Differences"), use_inner_text=True)

    cluster.operate("nodeA", "Snapshot")
    expect(timeline).to_contain_text("nodeA took a snapshot")

    hammer = cluster.start_hammer("--duration", "90", "--rate", "500")
    cluster.operate(cluster.leader(), "LeadershipTransferToServer", id="nodeC", address=cluster.nodes["nodeC"].address)
    expect_leader(page, "nodeC")
    expect(timeline).to_contain_text("nodeC leads term 3 (leadership transfer)")
    expect(page.locator("#rate")).to_have_text(re.compile("[1-9]"))
    if "SCREENSHOT" in os.environ:
        page.wait_for_timeout(45_000)  # The plots show a minute.

    cluster.kill("nodeC")
    expect_leader(page, "nodeA", "nodeB")
    expect(timeline).to_contain_text("(leader gone)")
    expect(page.locator("tr", has_text="nodeC")).to_contain_text("Unreachable")
    expect(verdict).to_contain_text("Next step: restart or replace it")
    if "SCREENSHOT" in os.environ:
        page.wait_for_timeout(10_000)
        page.screenshot(path=os.environ["SCREENSHOT"])
    check_accessibility(page)
    page.evaluate("""() => {
        window.changes = 0
        new MutationObserver(() => changes += 1).observe(find("verdict"), {subtree: true, childList: true})
    }""")
    page.keyboard.press("Tab")
    silence = page.locator("tr", has_text="nodeC").locator("[data-contact]")
    expect(silence).not_to_have_text(silence.inner_text())
    expect(page.locator("a:focus")).to_have_text("nodeA")
    assert page.evaluate("changes") == 0, "a screen reader repeats an unchanged verdict"
    hammer.kill()
    hammer.communicate()


def test_the_page_shows_why_a_snapshot_fails_until_one_succeeds(cluster: ClusterWithPages, browser: Browser) -> None:
    page = cluster.open(browser, "nodeA")
    row, verdict = page.locator("tr", has_text="nodeB"), page.locator("#verdict")
    expect(row.locator("[data-snapshot]")).to_have_text("–")
    directory = cluster.directory / "nodeB" / "snapshots"
    directory.rmdir()
    directory.touch()  # Not a directory.
    with pytest.raises(LocalClusterError, match="cannot create a snapshot"):
        cluster.operate("nodeB", "Snapshot")
    expect(row).to_contain_text("Snapshot failed: cannot create a snapshot in")
    expect(verdict).to_contain_text("nodeB cannot take a snapshot, so its log grows")
    expect(verdict).to_contain_text("Next step: remove the cause")
    check_accessibility(page)
    directory.unlink()
    directory.mkdir()
    expect(row.locator("[data-snapshot]")).to_contain_text(":")  # The node tries again.
    expect(row).not_to_contain_text("failed")
    expect(verdict).to_contain_text("Healthy", ignore_case=True)


async def test_the_page_shows_outcomes_and_differences_as_text(tmp_path: Path) -> None:
    def look(address: str) -> None:
        with sync_playwright() as playwright, playwright.chromium.launch(executable_path=shutil.which("chromium")) as b:
            page = b.new_page()
            page.goto(f"http://{address}/")
            expect(page.locator("#detail")).to_contain_text(f"{bad.id} has diverged: the field stock differs")
            expect(page.locator("#step")).to_have_text("Next step: restart it")
            expect(page.locator("tr", has_text=leader.id).locator("[data-state]")).to_have_text("State: equal")
            expect(page.locator("tr", has_text=slow.id)).to_contain_text("State: not compared – it has not finished")
            expect(page.locator("tr.different")).to_contain_text("State: different – the field stock differs")
            items = page.locator("#differences li")
            expect(items).to_have_count(11)
            expect(items.first).to_contain_text("after entries 1 to 2 (commands: add); restart it")
            expect(items.nth(1)).to_contain_text("<b>[red]")
            expect(items.last).to_contain_text("and 10 more")
            check_accessibility(page)

    async with guarded_nodes(tmp_path) as (leader, bad, slow):
        slow.report(index=1)
        bad.differ(*[difference(resolution=AWKWARD) for _ in range(19)], difference(obstacle="restart it"))
        await asyncio.to_thread(look, leader.http)


def test_the_page_works_below_a_path_of_a_reverse_proxy(cluster: ClusterWithPages, browser: Browser) -> None:
    page = browser.new_page()
    node, proxy = f"http://127.0.0.1:{cluster.http['nodeB']}/", "https://proxy.invalid/raft/"
    page.route("**", lambda route: route.abort())
    page.route(f"{proxy}**", lambda route: forward(route, route.request.url.replace(proxy, node)))
    page.goto(proxy)
    expect(page.locator("#members")).to_contain_text("nodeB")


def test_the_page_continues_with_another_member(cluster: ClusterWithPages, browser: Browser) -> None:
    cluster.start("nodeC")
    cluster.add("nodeC")
    page = cluster.open(browser, "nodeA")
    expect(page.locator("tr", has_text="nodeC")).to_contain_text("Follower")
    page.evaluate("""() => { // The page must notice the lost connection: its timeout for silence never expires.
        const schedule = setTimeout
        window.setTimeout = (action, delay) => delay === SILENCE ? 0 : schedule(action, delay)
        clearTimeout(timer)
    }""")
    cluster.kill("nodeA")
    expect(page.locator("#source")).to_have_text(re.compile("Connected to node[BC]"))
    expect_leader(page, "nodeB", "nodeC")

    assert cluster.stop("nodeB") == 0, "open pages keep no node from stopping"
    expect(page.locator("#source")).to_have_text("Connected to nodeC")
    expect(page.locator("#headline")).to_have_text("no quorum")
    cluster.kill("nodeC")
    expect(page.locator("#headline")).to_have_text("state unknown")
    expect(page.locator("[data-role]")).to_have_text(["Unknown"] * 3)
    expect(page.locator("#members a[href]")).not_to_have_count(0)
    cluster.start("nodeB")
    expect(page.locator("#source")).to_have_text("Connected to nodeB")


def test_the_page_of_a_removed_and_stopped_node_links_to_the_members(
    three_voters: ClusterWithPages, browser: Browser
) -> None:
    cluster = three_voters
    page = cluster.open(browser, "nodeA")
    expect(page.locator("#verdict")).to_contain_text("tolerates 1 failure")
    cluster.operate(cluster.leader(), "RemoveServer", id="nodeA")
    expect(page.locator("#members a")).to_have_text(["nodeB", "nodeC"])
    expect_leader(page, "nodeB", "nodeC")
    expect(page.locator("#headline")).to_have_text("not a member")
    expect(page.locator("#step")).to_contain_text("add_voter nodeA")
    record(page)
    cluster.stop("nodeA")
    expect_lost_source(page, "nodeA", members=2)
    expect(page.locator("#step")).to_contain_text("open another member's page from the table")
    page.wait_for_function("() => failures > nodes.length")  # The members reject the origin of a removed node.
    expect_lost_source(page, "nodeA", members=2)
    assert not [state for state in recorded(page) if "Unreachable" in state["roles"].values()]
    check_accessibility(page)
    page.get_by_role("link", name="nodeB").click()
    expect(page.locator("#source")).to_have_text("Connected to nodeB")
    expect(page.locator("#headline")).to_have_text("healthy")


@pytest.mark.parametrize("is_source_removed", [False, True])
def test_the_page_moves_on_from_a_removed_node(three_voters, browser, is_source_removed):
    cluster, (port, http) = three_voters, free_ports(2)
    page = cluster.open(browser, "nodeA")
    expect(page.locator("#verdict")).to_contain_text("tolerates 1 failure")
    cluster.nodes["nodeD"] = LocalNode("nodeD", f"127.0.0.1:{port}", cluster.directory / "nodeD.log")
    cluster.http["nodeD"] = http
    cluster.start("nodeD")
    cluster.add("nodeD")
    expect(page.locator("#members a[href]")).to_have_count(4)
    cluster.operate("nodeA", "LeadershipTransferToServer", id="nodeC", address=cluster.nodes["nodeC"].address)
    expect_leader(page, "nodeC")
    if is_source_removed:
        cluster.kill("nodeA")
        expect(page.locator("#source")).to_have_text("Connected to nodeB")
    cluster.operate(cluster.leader(), "RemoveServer", id="nodeB")
    expect(page.locator("#members a")).to_have_text(["nodeA", "nodeC", "nodeD"])
    if not is_source_removed:
        cluster.kill("nodeA")
    expect(page.locator("#source")).to_have_text(re.compile("Connected to node[CD]"))
    expect(page.locator("#headline")).to_have_text("quorum at risk")


def test_the_page_shows_the_rate_of_a_cluster_that_was_wiped(tmp_path, browser):
    with ClusterWithPages(tmp_path) as cluster:
        del cluster.nodes["nodeB"], cluster.nodes["nodeC"]
        cluster.form()
        finish(cluster.start_hammer("--mode", "stream", "--duration", "2", "--rate", "20000"))
        page = cluster.open(browser, "nodeA")
        expect(page.locator("#rate")).to_have_text("0/s")
        cluster.kill("nodeA")
        shutil.rmtree(tmp_path / "nodeA")
        cluster.start("nodeA")
        expect(page.locator("#headline")).to_have_text("no cluster")
        cluster.stop("nodeA")
        cluster.form()
        with cluster.start_hammer("--duration", "90", "--rate", "100") as hammer:
            try:
                expect(page.locator("#rate")).to_have_text(re.compile(r"^(9\d|10\d)/s"))
            finally:
                hammer.kill()


@pytest.mark.parametrize("role", ["leader", "follower"])
def test_no_tolerance_depends_on_a_frozen_member(three_voters, browser, role):
    cluster = three_voters
    source, other = cluster.followers()
    frozen = cluster.leader() if role == "leader" else other
    page = cluster.open(browser, source)
    expect(page.locator("#verdict")).to_contain_text("tolerates 1 failure")
    page.evaluate("""() => {
        const original = show
        window.updates = []
        show = update => { updates.push(update); original(update) }
    }""")
    cluster.pause(frozen)
    expect(page.locator("#detail")).to_contain_text("it accepts connections, but does not answer")
    expect(page.locator("#step")).to_have_text("Next step: restart or replace it")
    updates = page.evaluate("updates")
    verdicts = [x["verdict"] for x in updates if not all((each.get("node") or {}).get("role") for each in x["members"])]
    assert verdicts
    assert not [each for each in verdicts if "tolerates 1" in each or (role == "leader" and "healthy" in each)]


def test_snapshots_do_not_push_other_events_out_of_the_timeline(cluster, browser):
    for number in range(60):
        add_word(cluster, "nodeA", str(number))
        cluster.wait_for(lambda: cluster.applied_index("nodeB") == cluster.applied_index("nodeA"), "nodeB has the word")
        for name in "nodeA", "nodeB":
            cluster.operate(name, "Snapshot")
    timeline = cluster.open(browser, "nodeB").locator("#milestones")
    expect(timeline).to_contain_text("nodeA leads term 2")
    expect(timeline).to_contain_text("nodeB is a voter")
    expect(timeline.get_by_text("took a snapshot")).to_have_count(6)


def test_the_page_of_the_only_node_with_http_reports_its_loss(tmp_path: Path, browser: Browser) -> None:
    with ClusterWithPages(tmp_path) as cluster:
        del cluster.http["nodeB"], cluster.http["nodeC"]
        cluster.form()
        page = cluster.open(browser, "nodeA")
        expect(page.locator("#verdict")).to_contain_text("tolerates 1 failure")
        record(page)
        cluster.stop("nodeA")
        expect_lost_source(page, "nodeA", members=3)
        expect(page.locator("#step")).to_have_text("Next step: run raftadmin's status command")
        expect(page.locator("#members a[href]")).to_have_text(["nodeA"])
        assert not [x for x in recorded(page) if "Unreachable" in (x["roles"]["nodeB"], x["roles"]["nodeC"])]
        cluster.start("nodeA")
        expect(page.locator("#source")).to_have_text("Connected to nodeA")
        expect(page.locator("#headline")).to_have_text("healthy")


def test_a_follower_whose_peers_hang_stays_the_source(three_voters: ClusterWithPages, browser: Browser) -> None:
    cluster = three_voters
    leader, (live, other) = cluster.leader(), cluster.followers()
    page = cluster.open(browser, live)
    expect(page.locator("#verdict")).to_contain_text("tolerates 1 failure")
    record(page)
    cluster.pause(leader)
    cluster.pause(other)
    expect(page.locator("#headline")).to_have_text("no quorum")
    expect(page.locator("tr.Unreachable a[href]")).to_have_text(sorted([leader, other]))
    states = recorded(page)
    assert {state["source"] for state in states} == {f"Connected to {live}"}
    assert "Unreachable" not in {state["roles"][live] for state in states}
    headlines = [headline for headline, _ in groupby(state["headline"] for state in states)]
    assert headlines in (["healthy", "no quorum"], ["healthy", "state unknown", "no quorum"])
    cluster.resume(leader)
    cluster.resume(other)
    expect(page.locator("#headline")).to_have_text("healthy")


async def test_a_late_status_withdraws_the_verdict_but_keeps_the_source() -> None:
    def look() -> None:
        with sync_playwright() as playwright, playwright.chromium.launch(executable_path=shutil.which("chromium")) as b:
            page = b.new_page()
            page.goto(f"http://{address}/")
            expect(page.locator("#headline")).to_have_text("healthy")
            record(page)
            loop.call_soon_threadsafe(status.is_released.clear)
            expect(page.locator("#headline")).to_have_text("state unknown")
            expect(page.locator("#detail")).to_contain_text("is waiting for the other members to answer")
            page.wait_for_timeout(page.evaluate("SILENCE"))  # A silent source would be lost by now.
            loop.call_soon_threadsafe(status.is_released.set)
            expect(page.locator("#headline")).to_have_text("healthy")
            assert {state["source"] for state in recorded(page)} == {f"Connected to {raft.id}"}

    loop, raft, status = asyncio.get_running_loop(), ScriptedRaft(), HeldStatus()
    status.is_released.set()
    server, address = HttpServer(raft, chosen_engine(), status), f"127.0.0.1:{free_ports(1)[0]}"
    await server.start(address)
    try:
        await asyncio.to_thread(look)
    finally:
        await server.stop()


def test_a_stale_node_that_catches_up_shows_no_throughput(three_voters: ClusterWithPages, browser: Browser) -> None:
    cluster, missed = three_voters, 20_000
    cluster.wait_until_equal()
    stale = cluster.followers()[0]
    others = [name for name in cluster.nodes if name != stale]
    cluster.stop(stale)
    finish(cluster.start_hammer("--mode", "stream", "--duration", "2", "--rate", str(missed // 2)))
    for name in others:
        cluster.stop(name)
    cluster.start(stale)
    page = cluster.open(browser, stale)
    expect(page.locator("#headline")).to_have_text("no quorum")
    expect(page.locator("[data-disk]")).to_have_text(["–"] * 3)  # It has not written since its start.
    record(page)
    for name in others:
        cluster.launch(name)
    expect(page.locator("#headline")).to_have_text("healthy")
    assert cluster.wait_until_equal() > missed
    expect(page.locator("[data-lag]")).to_have_text(["0"] * 3)
    expect(page.locator("#rate")).to_have_text("0/s")
    # A leader appends a few entries of its own, such as the no-op of its term.
    assert max(int(re.sub(r"\D", "", state["rate"]) or 0) for state in recorded(page)) < 10


def test_a_nonvoter_that_is_shut_down_says_so(cluster: ClusterWithPages, browser: Browser) -> None:
    cluster.start("nodeC")
    cluster.operate("nodeA", "AddNonvoter", id="nodeC", address=cluster.nodes["nodeC"].address)
    role = cluster.open(browser, "nodeA").locator("tr", has_text="nodeC").locator("[data-role]")
    expect(role).to_have_text("Nonvoter")
    cluster.check_raftadmin(cluster.nodes["nodeC"].address, "shutdown")
    expect(role).to_have_text("Shutdown")


def test_a_foreign_node_has_no_figures(cluster: ClusterWithPages, browser: Browser) -> None:
    page = cluster.open(browser, "nodeA")
    cluster.kill("nodeB")
    shutil.rmtree(cluster.directory / "nodeB")
    cluster.launch("nodeB", "--raft_bootstrap")
    row = page.locator("#members tr", has_text="nodeB")
    expect(row.locator("[data-role]")).to_have_text("Foreign")
    expect(row.locator("[data-term], [data-lag], [data-disk]")).to_have_text(["–"] * 3)


def test_the_verdict_of_a_silent_source_is_withdrawn(cluster: ClusterWithPages, browser: Browser) -> None:
    page = cluster.open(browser, "nodeA")
    expect(page.locator("#verdict")).to_have_class("HEALTHY")
    cluster.pause("nodeA")
    cluster.pause("nodeB")
    expect(page.locator("#source")).not_to_contain_text("Connected")
    assert page.locator("#headline").text_content() == "state unknown"
    cluster.resume("nodeA")
    cluster.resume("nodeB")
    expect(page.locator("#source")).to_contain_text("Connected to")


def test_ids_stay_readable_at_every_width(cluster: ClusterWithPages, browser: Browser) -> None:
    page = cluster.open(browser, "nodeA")
    cluster.kill("nodeB")
    expect(page.locator("#members")).to_contain_text("Unreachable")
    for width in (320, 641, 680, 720, 897):
        page.set_viewport_size({"width": width, "height": 740})
        assert page.evaluate("document.documentElement.scrollWidth") == width
        assert page.locator("#members a").evaluate_all("ids => ids.map(id => id.getClientRects().length)") == [1, 1]
        assert not page.evaluate(CROWDED_HEADINGS), f"at {width} px"


def test_catching_up_is_not_throughput(cluster: ClusterWithPages, browser: Browser) -> None:
    page = cluster.open(browser, "nodeA")
    expect_leader(page, "nodeA")
    peak = page.evaluate("""() => { // A new leader commits a long log that it has inherited.
        const leader = cluster.members.find(({node}) => node.role === "Leader").node
        Object.assign(leader, {term: 99, last_index: 500000})
        samples.length = 0
        show(cluster)
        samples[0].time -= 2
        leader.commit_index = 500000
        show(cluster)
        return find("rate").textContent
    }""")
    assert peak == "0/s"


def test_the_page_shows_the_class_and_its_version_as_text(tmp_path: Path, browser: Browser) -> None:
    address, http = (f"127.0.0.1:{port}" for port in free_ports(2))
    with Locks.node(address, data=tmp_path, bootstrap=True, http_address=http, version="<b>2.1"):
        page = browser.new_page()
        page.goto(f"http://{http}/")
        expect(page.locator("#members [data-application]")).to_have_text("Locks <b>2.1")
        check_accessibility(page)
