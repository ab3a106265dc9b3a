"""The attributes of an exception cannot make a client call a function, or import a module."""

import sys
from collections import defaultdict
from functools import partial

import msgspec
import pytest

from pyraft_lite.objects.codec.classes import Names
from pyraft_lite.objects.codec.exceptions import unpack_exception
from pyraft_lite.objects.codec.state.data_only import DataDecoder, DataEncoder
from pyraft_lite.objects.codec.state.tags import CALL, LIST, MEMBER, NAME, NEW, TUPLE
from pyraft_lite.objects.messages import ExactResponse, Raised
from tests.objects.codec.state.test_digests import EQUAL, Box, awkward, outcome

CALLS = []


def canary(*args):
    CALLS.append(args)
    return ()


class Canary:
    def __init__(self, *args):
        canary()


def form(tag, build, *args, state=None, items=None):
    return [tag, build, [TUPLE, *args], state, items, None]


FUNCTION, CLASS = [NAME, __name__, "canary"], [NAME, __name__, "Canary"]
FORMS = {
    "function": form(CALL, FUNCTION),
    "constructor": form(CALL, CLASS),
    "partial": form(CALL, form(CALL, [NAME, None, "partial"], FUNCTION)),
    "member": [MEMBER, CLASS, 1],
    "map": form(CALL, [NAME, None, "list"], form(NEW, [NAME, "builtins", "map"], FUNCTION, [LIST, 1])),
    "keys": form(CALL, [NAME, None, "dict"], form(NEW, CLASS, state={"keys": FUNCTION})),
    "extend": form(NEW, CLASS, state={"extend": FUNCTION}, items=[LIST, 1]),
    "items": form(NEW, CLASS, state=form(NEW, CLASS, state={"items": FUNCTION})),
    "setter": [*form(NEW, CLASS, state=1), FUNCTION],
    "global": [NAME, __name__, "CALLS"],
    "import": [NAME, "unimported_canary", "Canary"],
}


@pytest.mark.parametrize("name", FORMS)
def test_an_attribute_that_is_code_is_omitted(name, tmp_path, monkeypatch):
    (tmp_path / "unimported_canary.py").touch()
    monkeypatch.syspath_prepend(tmp_path)
    attributes = {"code": (msgspec.msgpack.encode(FORMS[name]),), "data": (b"\x01",)}
    error = unpack_exception(
        Box, ExactResponse(error="KeyError", raised=Raised("builtins", "KeyError", [], attributes))
    )
    assert (vars(error), CALLS) == ({"data": 1}, [])
    assert "unimported_canary" not in sys.modules


def test_awkward_values_arrive():
    values, names = [*awkward(), defaultdict(canary), partial(Canary, 1)], Names(Box)
    assert outcome(Box(DataDecoder(names, DataEncoder(names).encode(values)).decode()), Box(values)) == EQUAL
