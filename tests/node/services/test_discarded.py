"""The bytecode behind an abort without ``await``, which differs between versions of Python."""

import asyncio
import dis
import subprocess
import sys
from contextlib import nullcontext
from functools import partial
from textwrap import indent

import pytest

from pyraft_lite.node.services.discarded import _instructions_at, discards_result
from tests.parity.servers import new_node

DISCARDED = [
    "abort()",
    "abort(1, details='')",
    "abort(*[1], **{})",
    "abort(\n1,\n)",
    "yes and abort()",
    "not yes or abort()",
    "abort() if yes else len('')\nfor _ in '': pass",
    "abort() if yes else " + "+".join(["len('')"] * 60) + "\nfor _ in '': pass",
    "with nullcontext(): abort()",
    "try: abort()\nfinally: len('')",
    "try: 1 / 0\nexcept Exception: abort()",
    "for _ in 'a': abort()",
    "(lambda: abort())()",
    "def check():\n  for _ in 'a': return abort()\ncheck()",
    "def check():\n  with nullcontext(): return abort()\ncheck()",
    "def check():\n  try: 1 / 0\n  except Exception as error: return abort()\ncheck()",
    "partial(lambda: abort() if yes else None)()",
    "async def check(): return abort()\nawait check()",
    "def check(): abort()\nawait asyncio.to_thread(check)",
]
KEPT = [
    "await abort()",
    "kept = abort()",
    "def check(kept): kept[0], kept[1] = 1, abort()\ncheck({})",
    "(kept := abort())",
    "[].append(abort())",
    "return abort()",
    "for _ in 'a': return abort()",
    "with nullcontext(): return abort()",
    "try: return abort()\nfinally: len('')",
    "await (abort() if yes else None)",
    "await (lambda: abort())()",
    "await asyncio.gather(abort())",
    "async def check(): return abort()\nawait (await check())",
    "async def check(): return abort()\nawait (await asyncio.create_task(check()))",
    "await (await asyncio.to_thread(lambda: abort()))",
]


@pytest.mark.parametrize("statement", DISCARDED + KEPT, ids=lambda statement: statement[:60])
async def test_only_a_dropped_result_counts_as_discarded(statement, tmp_path):
    verdicts, done = [], asyncio.create_task(asyncio.sleep(0))

    def abort(*_, **__):
        verdicts.append(discards_result(sys._getframe(1)))
        return done

    file = tmp_path / "method.py"  # Coverage traces only real files.
    file.write_text(f"async def method():\n{indent(statement, '    ')}\n")
    names = {"abort": partial(abort), "yes": True, "asyncio": asyncio, "partial": partial, "nullcontext": nullcontext}
    exec(compile(file.read_text(), file, "exec"), names)
    for _ in range(100):  # Python specializes code that runs often.
        assert await names["method"]() in (None, done)
    await done
    assert verdicts == [statement in DISCARDED] * 100


@pytest.mark.parametrize("core", ["ctrace", "sysmon"] if sys.version_info >= (3, 12) else ["ctrace"])
def test_coverage_does_not_hide_a_discarded_result(core, tmp_path, monkeypatch):
    monkeypatch.setenv("COVERAGE_CORE", core)
    coverage = [sys.executable, "-m", "coverage", "run", f"--data-file={tmp_path}/data", f"--include={tmp_path}/*"]
    if core == "ctrace" or sys.version_info >= (3, 14):
        coverage.append("--branch")
    tests = ["-m", "pytest", __file__, "-k", "dropped", f"--basetemp={tmp_path}/tests"]
    result = subprocess.run([*coverage, *tests], capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr
    assert "No data was collected" not in result.stderr


@pytest.mark.parametrize("renamed", [None, "POP_TOP", "RETURN_VALUE", "SEND"])
async def test_a_node_warns_at_its_start_if_the_bytecode_is_unknown(renamed, tmp_path, monkeypatch, caplog, request):
    get_instructions = dis.get_instructions

    def of_a_future_python(code):
        return [each._replace(opname="NEW") if each.opname == renamed else each for each in get_instructions(code)]

    monkeypatch.setattr(dis, "get_instructions", of_a_future_python)
    _instructions_at.cache_clear()
    request.addfinalizer(_instructions_at.cache_clear)
    async with new_node(tmp_path / "a", bootstrap=True):
        assert caplog.text.count("cannot detect a context.abort without await") == (renamed is not None)
