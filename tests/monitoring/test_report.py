"""The report of hammer in a browser."""

import asyncio
import re
import shutil
from pathlib import Path

import pytest
from axe_playwright_python.async_playwright import Axe  # type: ignore[import-untyped]
from playwright.async_api import async_playwright

from pyraft_lite import Load, LoadResult
from pyraft_lite.clients.load import Responses
from raftexample.report import Run, html_report

NARROWEST = 320
"""Pixels of the smallest phones."""


@pytest.mark.parametrize("scheme", ["light", "dark"])
async def test_the_report_of_hammer_is_accessible_and_fits_a_phone(scheme: str, tmp_path: Path) -> None:
    responses = Responses()
    for time, latency in ((1, 0.01), (2, 0.02), (9, 0.03)):
        responses.add(time, [latency])
    responses.merge(10)
    result = LoadResult(
        seconds=10.0,
        responses=responses,
        acknowledged=3,
        per_second=0.3,
        latency_ms=responses.latency_ms(),
        longest_gap=(7.0, 2.0),
        errors=0,
        first_error="",
    )
    run = Run(result, [(0.0, ""), (0.1, "node-1.example:50051"), (2.0, ""), (8.9, "node-2.example:50051")])
    page = tmp_path / "run.html"
    page.write_text(html_report(run, [("--target", "multi:///node-1.example:50051,node-2.example:50051")]))
    async with async_playwright() as playwright:
        browser = await playwright.chromium.launch(executable_path=shutil.which("chromium"), args=["--no-sandbox"])
        tab = await browser.new_page(color_scheme=scheme, viewport={"width": NARROWEST, "height": 600})  # type: ignore[arg-type]
        requests: list[str] = []
        tab.on("request", lambda request: requests.append(request.url))
        await tab.goto(page.as_uri())
        assert await tab.locator("section:has-text('Leaders') th").all_inner_texts() == [
            "from 0.10 s",
            "1: from 8.90 s",
        ]
        await tab.click("summary")
        found = await Axe().run(tab)
        assert found.violations_count == 0, found.generate_report()
        assert await tab.evaluate("document.documentElement.scrollWidth") == NARROWEST
        assert requests == [page.as_uri()]
        await browser.close()


async def test_a_report_without_answers_is_shaded_and_gives_the_reason() -> None:
    result = await Load(lambda _: asyncio.Event().wait(), timeout=0.1, duration=0.05).run()
    late = result.seconds + 1
    html = html_report(Run(result, [(0.0, ""), (late, "node:1"), (late + 1, "")]), [])
    async with async_playwright() as playwright:
        browser = await playwright.chromium.launch(executable_path=shutil.which("chromium"))
        tab = await browser.new_page()
        await tab.set_content(html)
        header = await tab.inner_text("header")
        assert "First error: no response within 0.1 s" in header
        assert "0.0 ms" not in header
        assert [await each.get_attribute("width") for each in await tab.locator(".lost").all()] == ["100.00%"]
        assert await tab.locator(".chart").count() == 1
        assert not await tab.locator("h2:has-text('Latency'), h2:has-text('Parameters'), table:not(:has(tr))").count()
        await browser.close()


@pytest.mark.parametrize("rate", [1, 3, 10, 50])
def test_a_low_rate_has_no_spikes(rate):
    responses = Responses()
    for number in range(5 * rate):
        responses.add(number / rate + 0.003, [0.003])
    responses.merge(5)
    figures = {
        "acknowledged": 5 * rate,
        "per_second": rate,
        "latency_ms": responses.latency_ms(),
        "longest_gap": (1, 0),
    }
    result = LoadResult(seconds=5, responses=responses, errors=0, first_error="", **figures)
    table = html_report(Run(result, [(0.0, "a:1")]), []).partition("The charts as a table")[2]
    assert set(re.findall(r" s</th><td>(\d+)<", table)) == {str(rate)}
