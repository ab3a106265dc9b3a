"""Which second use of a call's request id is an error, without a node. ``test_served_call.py`` has whole calls."""

from contextvars import copy_context

import pytest

from pyraft_lite.core.errors import NotLeaderError, ReusedIdError
from pyraft_lite.node.calls.used_ids import MAX_USED_IDS, UsedIds
from pyraft_lite.runtime.calls.call_state import update_state

ID = b"0123456789abcdef"


class Call:
    lacks_request_id = False

    def __init__(self, *, has_interceptors=False):
        self.ids = UsedIds(self, "Method", ID, {}, has_interceptors=has_interceptors)
        self.started = []

    def command(self, data, request_id=ID, outcome=None):
        outcomes = []
        report = self.ids.watch_command(request_id, data, outcomes.append)
        self.started.append(data)
        report(outcome)
        assert outcomes == [outcome]

    def transaction(self, function, *arguments):
        self.ids.claim(ID, (function, *arguments))
        self.started.append(function)
        self.ids.note_transaction(ID, (function, *arguments))

    def run_method(self, write, *arguments):
        """Writes as the method does behind an interceptor."""
        copy_context().run(lambda: (update_state(claims={}), write(self, *arguments)))


def reserve(db): ...
def confirm(db): ...


WRITES = [
    (Call.command, b"reserve"),
    (Call.command, b"confirm"),
    (Call.transaction, reserve),
    (Call.transaction, confirm),
]


@pytest.mark.parametrize("first", WRITES[::2])
@pytest.mark.parametrize("second", WRITES[1::2])
@pytest.mark.parametrize("is_outer", [True, False], ids=["interceptor, then method", "method, then interceptor"])
def test_a_different_write_is_rejected_before_it_starts(first, second, is_outer):
    call = Call(has_interceptors=True)
    steps = [lambda write, value: write(call, value), call.run_method]
    steps[not is_outer](*first)
    with pytest.raises(ReusedIdError):
        steps[is_outer](*second)
    assert call.started == [first[1]]


@pytest.mark.parametrize("first", WRITES[::2])
@pytest.mark.parametrize("second", WRITES[1::2])
def test_a_second_run_of_the_method_may_write_differently(first, second):
    call = Call(has_interceptors=True)
    call.run_method(*first)
    call.run_method(*second)
    assert call.started == [first[1], second[1]]


def test_an_interceptor_may_retry_its_own_transaction_but_not_change_it():
    call = Call(has_interceptors=True)
    call.transaction(reserve, "first attempt")
    call.transaction(reserve, "second attempt")
    with pytest.raises(ReusedIdError):
        call.transaction(confirm)


def test_a_function_that_refers_to_itself_can_be_compared():
    def walk(db):
        return walk(db)

    call = Call()
    for _ in range(2):
        call.ids.claim(ID, (walk,))
        call.ids.note_read(ID, (walk,))
    with pytest.raises(ReusedIdError):
        call.transaction(confirm)


def test_concurrent_transactions_notice_each_other_until_one_fails():
    call = Call()
    call.ids.claim(ID, (reserve,))
    with pytest.raises(ReusedIdError):
        call.ids.claim(ID, (confirm,))
    call.ids.note_failure(ID)
    call.transaction(confirm)


def test_the_id_of_a_failed_command_is_free_again():
    call = Call()
    call.command(b"reserve", outcome=NotLeaderError())
    call.command(b"confirm")
    with pytest.raises(ReusedIdError):
        call.command(b"reserve")


def test_a_stream_remembers_only_its_latest_ids():
    call = Call()
    for number in range(2 * MAX_USED_IDS):
        call.command(b"event", b"%d" % number)
    assert len(call.ids._written) == MAX_USED_IDS
