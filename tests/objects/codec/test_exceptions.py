"""An exception of a command arrives as itself, with its attributes and its place."""

import asyncio
import json
import pickle
import subprocess
import threading
import traceback
from dataclasses import dataclass
from decimal import Decimal
from http import HTTPStatus

import pydantic
import pytest
from fastapi import HTTPException

from pyraft_lite import CommandError, Replicated, command
from pyraft_lite.objects.codec.exceptions import unpack_exception
from pyraft_lite.objects.machine.machine import ObjectMachine
from pyraft_lite.objects.messages import decode_response
from pyraft_lite.objects.responses import EXACT
from tests.objects.codec import http_errors
from tests.objects.codec.calls.test_encoder import Payment
from tests.objects.machine.logs import Log


class SoldOutError(LookupError):
    def __init__(self, show, *, payment=None, lock=None):
        super().__init__(f"{show} is sold out")
        self.show, self.payment, self.lock = show, payment, lock


@dataclass(frozen=True)
class FrozenError(Exception):
    code: HTTPStatus


class Stage(Replicated):
    def _look_up(self):
        failing()

    @command
    def fail(self) -> None:
        self._look_up()


def failing(): ...


@pytest.fixture
def raised_by(monkeypatch):
    def raised_by(cause):
        def throw():
            raise cause

        monkeypatch.setitem(globals(), "failing", throw if isinstance(cause, BaseException) else cause)
        with Stage.in_memory() as stage, pytest.raises(Exception) as raised:  # noqa: PT011
            stage.fail()
        return raised.value

    return raised_by


@pytest.mark.parametrize(
    ("error", "names", "was_command_error"),
    [
        (KeyError((1, Decimal(2))), (), False),
        (SoldOutError("Hamlet", payment=Payment(1)), ("show", "payment"), False),
        (FileNotFoundError(2, "No such file", "a.txt"), ("errno", "filename"), False),
        (ModuleNotFoundError("no", name="a"), ("name",), False),
        (UnicodeDecodeError("utf-8", b"\xff", 0, 1, "invalid start byte"), ("object", "start"), True),
        (json.JSONDecodeError("Expecting value", "a\nb", 2), ("lineno", "doc"), True),
        (subprocess.CalledProcessError(1, ["ls"], output=b"a"), ("returncode", "output"), True),
        (HTTPException(409, {"seat": 12}), ("status_code", "detail"), False),  # This module imports it.
    ],
    ids=lambda each: type(each).__name__,
)
def test_an_exception_arrives_with_its_attributes(raised_by, error, names, was_command_error):
    found = raised_by(error)
    assert isinstance(found, type(error))
    assert isinstance(found, CommandError) == was_command_error
    assert (str(found), found.args) == (str(error), error.args)
    assert [getattr(found, name) for name in names] == [getattr(error, name) for name in names]


def test_a_group_and_a_frozen_exception_arrive():
    for error in (ExceptionGroup("both", [KeyError("a"), SoldOutError("b")]), FrozenError(HTTPStatus.GONE)):
        response = EXACT.encode_error(Stage, error)
        assert repr(unpack_exception(Stage, decode_response(response))) == repr(error)


def test_an_exception_of_two_classes_can_be_pickled(raised_by):
    found = pickle.loads(pickle.dumps(raised_by(json.JSONDecodeError("Expecting value", "a", 0))))
    assert isinstance(found, json.JSONDecodeError)
    assert isinstance(found, CommandError)
    assert found.doc == "a"


def test_the_cause_names_an_attribute_that_cannot_be_sent(raised_by):
    found = raised_by(SoldOutError("Hamlet", payment=[*range(10**6)], lock=threading.Lock()))
    assert vars(found) == {"show": "Hamlet"}
    assert str(found.__cause__).endswith("could not be sent: payment, lock")


def test_a_hook_of_the_base_class_does_not_run_for_the_class_that_arrives(raised_by):
    found = raised_by(http_errors.NotFoundError())
    assert isinstance(found, CommandError)
    assert (found.status, http_errors.REGISTERED) == (404, [http_errors.NotFoundError])


def local_error():
    class LocalError(Exception): ...

    raise LocalError("a")


@pytest.mark.parametrize(
    ("cause", "text"),
    [
        (SystemExit(3), "SystemExit: 3"),
        (asyncio.CancelledError(), "CancelledError"),
        (StopIteration(), "StopIteration"),
        (local_error, "LocalError: a"),
        (lambda: pydantic.TypeAdapter(int).validate_python("a"), "ValidationError: 1 validation error"),
    ],
)
def test_some_exceptions_stay_plain_command_errors(raised_by, cause, text):
    found = raised_by(cause)
    assert type(found) is CommandError
    assert str(found).startswith(text)


def test_the_traceback_shows_the_line_in_the_command(raised_by):
    line = Stage._look_up.__code__.co_firstlineno + 1
    shown = "".join(traceback.format_exception(raised_by(KeyError("a"))))
    assert f'File "{__file__}", line {line}, in _look_up\n    failing()' in shown


def test_a_session_keeps_no_paths(monkeypatch):
    monkeypatch.setitem(globals(), "failing", lambda: {}["a"])
    log = Log(ObjectMachine(Stage))
    assert log.call(1, "fail") == log.call(1, "fail") == ("KeyError", "a")
    assert b"test_exceptions.py" not in b"".join(log.machine.snapshot().parts)


def test_a_parsed_time_arrives_with_its_offset(raised_by):
    time = pydantic.TypeAdapter(pydantic.AwareDatetime).validate_python("2030-01-01T09:00:00+02:00")
    assert raised_by(SoldOutError(time)).show.isoformat() == time.isoformat()
