"""What new users try first either works, or fails with an error that names the fix."""

from asyncio import Queue
from dataclasses import dataclass, field
from datetime import timedelta

import pytest
from fastapi import Depends, FastAPI

from examples.classes.counter import Counter
from pyraft_lite import Replicated, call_timeout, command, idempotency_key, query
from pyraft_lite.locks import Locks
from pyraft_lite.testing.processes import free_ports

BRIEF = timedelta(milliseconds=200)


@dataclass
class Hotel(Replicated):
    guests: Counter = field(default_factory=Counter)
    nights: int = 0

    @command
    def check_in(self) -> int:
        return self.guests.add(1)

    @command(every=timedelta(days=1))
    def night(self) -> None:
        self.nights += 1

    @query
    def count(self) -> int:
        return self.nights


def test_a_command_of_a_plain_instance_points_to_in_memory():
    with pytest.raises(TypeError, match=r"Counter\.in_memory"):
        Counter().add(1)


def test_a_command_of_a_nested_instance_asks_for_a_plain_class():
    with Hotel.in_memory() as hotel, pytest.raises(TypeError, match="In a field, use a class without this base"):
        hotel.check_in()


def test_a_period_may_be_a_timedelta():
    now = [86_400.0]
    with Hotel.in_memory(clock=lambda: now[0]) as hotel:
        first = hotel.count()
        now[0] += 86_399
        assert hotel.count() == first
        now[0] += 1
        assert hotel.count() == first + 1


def test_timeouts_may_be_timedeltas():
    connection = Counter.connect(f"127.0.0.1:{free_ports(1)[0]}", timeout=BRIEF)
    with connection as counter:
        with pytest.raises(TimeoutError, match=r"within 0\.2 s"):
            counter.read()
        with call_timeout(2 * BRIEF), pytest.raises(TimeoutError, match=r"within 0\.4 s"):
            counter.read()
        with pytest.raises(TimeoutError, match=r"within 0\.2 s"):
            connection.wait_ready(BRIEF)


def test_a_hold_takes_timedeltas():
    connection = Locks.in_memory(clock=lambda: 100)
    with connection as locks, locks.hold("report", timedelta(hours=1)):
        assert connection.state.holders["report"].until == 3700
        with pytest.raises(TimeoutError, match=r"after 0\.2 s"), locks.hold("report", timeout=BRIEF):
            pytest.fail("the lock has two holders")


async def test_a_key_in_a_synchronous_dependency_says_that_it_had_no_effect():
    def keyed():
        with idempotency_key("order 1"):
            yield

    app, messages = FastAPI(), Queue()
    app.post("/", dependencies=[Depends(keyed)])(lambda: None)
    with pytest.raises(ValueError, match=r"had no effect.*FastAPI dependency"):
        await app(
            {"type": "http", "method": "POST", "path": "/", "query_string": b"", "headers": []}, None, messages.put
        )
