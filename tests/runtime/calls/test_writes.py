"""A call counts each write that a retry would make again."""

import random
from contextvars import copy_context
from functools import partial

import pytest

from pyraft_lite.clients.retry_header import served_call
from pyraft_lite.core.errors import LeadershipLostError, NotLeaderError
from pyraft_lite.runtime.calls.operations import OperationLimit, OperationToken
from pyraft_lite.runtime.calls.writes import CallWrites


class Call(CallWrites):
    refuses_writes_without_id = relies_on_id_in = watch_id = None


def start_write(call, on_done=lambda _: None, *, has_id=False):
    token = OperationToken(OperationLimit("writes", 1), on_done)
    call.watch(token, has_id)
    return token


@pytest.mark.parametrize(("outcome", "counts"), [(7, True), (LeadershipLostError(), True), (NotLeaderError(), False)])
def test_a_write_counts_until_it_is_known_to_have_had_no_effect(outcome, counts):
    token = start_write(call := Call())
    assert (call.may_have_written, call.has_write_without_id) == (True, True)
    token.finish(outcome)
    assert (call.may_have_written, call.has_write_without_id) == (counts, counts)


@pytest.mark.parametrize("seed", range(20))
def test_a_write_of_a_stream_counts_until_its_response_is_sent(seed):
    """A write that starts while all requests are answered belongs to the next response."""
    chance, call, running, finished = random.Random(seed), Call(), [], []
    call.requests = 0
    for _ in range(100):
        match chance.choice(["read", "respond", "respond", "start", "finish"]):
            case "read":
                call.requests += 1
            case "respond" if call.responses <= call.requests:
                call.responses += 1
            case "start":
                has_id = chance.random() < 0.5
                running.append((start_write(call, has_id=has_id), has_id, max(call.requests, call.responses + 1)))
            case "finish" if running:
                finished.append(running.pop(chance.randrange(len(running))))
                finished[-1][0].finish(None)
        ids = [has_id for _, has_id, _ in running] + [has_id for _, has_id, due in finished if due > call.responses]
        assert (call.may_have_written, call.has_write_without_id) == (bool(ids), not all(ids))


def test_only_the_callback_of_a_write_runs_as_part_of_its_call():
    call, seen = Call(), []

    def finish():
        start_write(call, partial(lambda _: seen.append(served_call.get()))).finish(None)
        seen.append(served_call.get())

    copy_context().run(finish)
    assert seen == [call, None]
