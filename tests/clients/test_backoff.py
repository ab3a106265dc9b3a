"""The exponential backoff of clients and nodes."""

import grpc

from grpc_lite.status import CallError
from pyraft_lite.clients.backoff import OVERLOAD_PAUSE, Backoff


def test_pauses_double_up_to_the_longest_until_a_reset() -> None:
    backoff = Backoff(1, 5)
    assert [backoff.advance() for _ in range(5)] == [1, 2, 4, 5, 5]
    backoff.reset()
    assert [backoff.advance() for _ in range(2)] == [1, 2]


def test_a_failed_call_adds_jitter_that_does_not_accumulate() -> None:
    backoff = Backoff(1, 5)
    assert 1 <= backoff.after() <= 1.25
    assert backoff.pause == 2


def test_an_overloaded_node_skips_the_short_pauses() -> None:
    backoff = Backoff()
    assert backoff.after(CallError(grpc.StatusCode.RESOURCE_EXHAUSTED, "too many calls")) >= OVERLOAD_PAUSE
    assert backoff.pause == 2 * OVERLOAD_PAUSE
