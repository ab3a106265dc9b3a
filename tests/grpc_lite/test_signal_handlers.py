"""The traceback shows whether an exception comes from a signal handler."""

import os
import signal
from functools import partial

import pytest

from grpc_lite.signal_handlers import is_from_signal_handler


@pytest.fixture(autouse=True)
def restore_handler():
    previous = signal.getsignal(signal.SIGUSR1)
    yield
    signal.signal(signal.SIGUSR1, previous)


def fail(*_):
    os.close(-1)


class OneShot:
    def __call__(self, number, frame):
        signal.signal(number, signal.SIG_IGN)
        fail()


@pytest.mark.parametrize("handler", [fail, partial(fail, "limit"), lambda number, frame: fail(), OneShot()])
def test_each_kind_of_signal_handler_is_recognized(handler):
    signal.signal(signal.SIGUSR1, handler)
    with pytest.raises(OSError, match="Bad file") as raised:
        signal.raise_signal(signal.SIGUSR1)
    assert is_from_signal_handler(raised.value)


def test_an_error_that_is_caught_inside_a_handler_is_ordinary():
    def generate(argument=None):
        yield fail()

    def handle(number, frame):
        with pytest.raises(OSError, match="Bad file") as raised:
            next(generate())
        verdicts.append(is_from_signal_handler(raised.value))

    verdicts = []
    signal.signal(signal.SIGUSR1, handle)
    signal.raise_signal(signal.SIGUSR1)
    assert verdicts == [False]
