"""The examples of the test tools in the manual, and of ``Load`` in its docstring, work as they are printed."""

import inspect
import sys
import textwrap
from types import SimpleNamespace

import pytest

from examples import grpc_kv_store
from pyraft_lite import Load
from raftexample.pb.example_pb2 import AddWordRequest
from tests.docs.walk_through import blocks


@pytest.mark.parametrize("test", ["test_the_store_keeps_the_contract", "test_the_replicas_agree_under_faults"])
def test_a_test_of_a_state_machine_passes(test, monkeypatch):
    monkeypatch.setitem(sys.modules, "grpc_kv_store", grpc_kv_store)
    (code,) = [block for block in blocks("docs/services/state-machines.md", "python") if test in block]
    guide = {}
    exec(code, guide)
    guide[test]()


async def test_the_load_test_sends_each_word_once(capsys):
    code = textwrap.dedent(inspect.getdoc(Load).partition("::\n")[2].partition("\nArgs:")[0])
    guide = {"AddWordRequest": AddWordRequest}
    exec(code, guide)
    words = []

    async def add_word(request):
        words.append(request.word)

    await guide["measure"](SimpleNamespace(AddWord=add_word), seconds=0.1)
    assert words == [f"word{number}" for number in range(10)]
    assert " 0 errors" in capsys.readouterr().out
