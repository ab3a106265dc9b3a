"""The load generator, on functions instead of a service."""

import asyncio
import pickle

import grpc
import pytest

from grpc_lite.status import CallError
from pyraft_lite.clients.load import Load, LoadError, Responses

pytestmark = pytest.mark.virtual_time


async def test_every_item_is_sent_once() -> None:
    sent: list[int] = []

    async def send(items: range) -> None:
        await asyncio.sleep(0)
        sent.extend(items)

    result = await Load(send, timeout=5, callers=3, batch=4, count=10).run()
    assert sorted(sent) == list(range(10))
    assert (result.acknowledged, result.errors) == (10, 0)


async def test_a_latency_counts_from_the_time_at_which_the_item_was_due() -> None:
    async def send(items: range) -> None:
        if 0 in items:
            await asyncio.sleep(0.2)

    result = await Load(send, timeout=5, callers=1, duration=0.2, rate=100).run()
    assert (result.acknowledged, result.errors) == (20, 0)
    assert result.latency_ms["p50"] >= 90, "the other items waited for the first"
    gap, start = result.longest_gap
    assert gap > 0.1
    assert start == 0


def test_latencies_have_a_precision_of_half_a_percent() -> None:
    responses = Responses()
    for second in range(1000):
        responses.add(second, [1000 - second])
    expected = {"p50": 500e3, "p90": 900e3, "p99": 990e3, "p99.9": 999e3, "max": 1000e3}
    assert responses.latency_ms() == pytest.approx(expected, rel=0.0051)
    assert responses.between(998, 1000).latency_ms() == pytest.approx(
        dict.fromkeys(expected, 2e3) | {"p50": 1e3}, 0.0051
    )
    assert responses.between(1000, 2000).latency_ms() == {}


def test_a_long_load_needs_no_more_memory_than_a_short_one() -> None:
    responses, sizes = Responses(), []
    for second in range(20_000):
        responses.add(second, [0.001 * (second % 100 + each) for each in range(10)])
        if second in (2_000, 19_999):
            sizes.append(len(pickle.dumps(responses)))
    assert sizes[1] < 4 * sizes[0], "the second has ten times as many responses"
    assert responses.between(19_999, 20_000).count == 10, "the last second is as exact as in a short load"
    responses.merge(20_000)
    width = responses.width
    intervals = [responses.between(each * width, (each + 1) * width).count for each in range(int(20_000 / width))]
    assert 60 <= len(intervals) <= 120
    assert set(intervals) == {10 * width}
    assert responses.longest_gap == (1, 19_998)


def test_programs_may_still_read_each_time_and_latency() -> None:
    responses = Responses()
    for second, latencies in ((1, [0.01, 0.01]), (2, [0.02])):
        responses.add(second, latencies)
    assert responses.times.tolist() == [1, 1, 2]
    assert responses.latencies.tolist() == pytest.approx([0.01, 0.01, 0.02], rel=0.0051)


@pytest.mark.parametrize("rate", [60, 1_000_000])
async def test_a_load_ends_in_time_though_the_service_does_not_respond(rate: int) -> None:
    result = await Load(lambda _: asyncio.Event().wait(), timeout=0.2, callers=4, duration=0.5, rate=rate).run()
    assert result.seconds < 0.5 + 0.2 + 0.05
    assert (result.acknowledged, result.errors) == (0, rate // 2)
    assert result.first_error == "no response within 0.2 s"


async def test_items_that_could_not_be_sent_in_time_are_errors() -> None:
    result = await Load(lambda _: asyncio.sleep(0.35), timeout=0.5, callers=1, duration=0.1, rate=100).run()
    assert (result.acknowledged, result.errors) == (1, 9)
    assert result.first_error == "the service is too slow for this rate"


async def test_errors_that_end_by_themselves_are_counted_and_others_end_the_load() -> None:
    codes = [grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED, grpc.StatusCode.RESOURCE_EXHAUSTED]

    async def send(items: range) -> None:
        if items[0] < len(codes):
            raise CallError(codes[items[0]], "as told")

    result = await Load(send, timeout=5, callers=1, duration=0.1, rate=100).run()
    assert (result.acknowledged, result.errors, result.first_error) == (7, 3, "UNAVAILABLE: as told")
    codes[1] = grpc.StatusCode.INVALID_ARGUMENT
    with pytest.raises(LoadError, match="INVALID_ARGUMENT: as told"):
        await Load(send, timeout=5, callers=1, duration=60).run()
    with pytest.raises(LoadError, match="UNAVAILABLE: as told"):
        await Load(send, timeout=5, callers=1, count=60).run()


async def test_the_rate_includes_an_outage_at_the_end() -> None:
    result = await Load(lambda items: asyncio.sleep(0.01 if items[0] < 10 else 60), timeout=0.5, duration=0.1).run()
    assert result.acknowledged == 10
    assert result.per_second == pytest.approx(10 / result.seconds, abs=0.1)


@pytest.mark.parametrize(("end", "seconds"), [(Load.stop, 1.5), (Load.abandon, 1)])
async def test_a_load_that_ends_early_counts_the_items_that_were_due(end, seconds, monkeypatch):
    monkeypatch.setattr("pyraft_lite.clients.load.STOP_TIMEOUT", 0.5)
    load = Load(lambda items: asyncio.sleep(0 if items[0] < 20 else 60), timeout=60, duration=60, rate=100)
    asyncio.get_running_loop().call_later(1, end, load)
    result = await load.run()
    assert (result.acknowledged, result.errors) == (20, pytest.approx(80, abs=3))
    assert result.seconds == pytest.approx(seconds, abs=0.1)


async def test_a_stop_sends_the_items_that_are_due():
    load = Load(lambda items: asyncio.sleep(0 if items[0] else 1), timeout=60, callers=1, duration=60, rate=100)
    asyncio.get_running_loop().call_later(0.5, load.stop)
    result = await load.run()
    assert (result.acknowledged, result.errors, result.first_error) == (pytest.approx(50, abs=3), 0, "")


async def test_a_rejected_load_counts_only_the_items_that_were_due():
    async def send(items):
        if items[0] == 10:
            raise CallError(grpc.StatusCode.INVALID_ARGUMENT, "as told")

    with pytest.raises(LoadError):
        await (load := Load(send, timeout=5, duration=60, rate=20)).run()
    result = load.result()
    assert (result.acknowledged, result.errors, result.first_error) == (10, 1, "INVALID_ARGUMENT: as told")


async def test_a_rate_lasts_for_the_interval_of_its_last_item():
    result = await Load(lambda _: asyncio.sleep(0), timeout=5, duration=1, rate=2).run()
    assert (result.acknowledged, result.seconds, result.per_second) == pytest.approx((2, 1, 2), abs=0.05)


async def test_a_stop_blames_the_rate_if_the_service_still_answers(monkeypatch):
    monkeypatch.setattr("pyraft_lite.clients.load.STOP_TIMEOUT", 0.2)
    load = Load(lambda _: asyncio.sleep(0.05), timeout=60, callers=1, duration=60, rate=1000)
    asyncio.get_running_loop().call_later(0.2, load.stop)
    assert (await load.run()).first_error == "the service is too slow for this rate"
