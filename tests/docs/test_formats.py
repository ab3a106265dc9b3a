"""The examples and tables of docs/contributing/formats.md agree with the library."""

import doctest
import io
import re
import sys
from collections import OrderedDict
from collections.abc import Iterator
from datetime import datetime
from decimal import Decimal
from http import HTTPStatus
from types import ModuleType
from typing import Any, get_args
from zoneinfo import ZoneInfo

import msgspec
import pytest
from msgpack import ExtType, packb, unpackb

from pyraft_lite.core.entry import NANOSECONDS, Entry, EntryType
from pyraft_lite.history.blocks import Version, read_blocks
from pyraft_lite.objects.codec.calls.annotations import Schema
from pyraft_lite.objects.codec.calls.decoder import CallDecoder
from pyraft_lite.objects.codec.calls.encoder import CallEncoder
from pyraft_lite.objects.codec.classes import Names
from pyraft_lite.objects.codec.standard import CLASSES
from pyraft_lite.objects.codec.state import tags
from pyraft_lite.objects.codec.state.decoder import Decoder
from pyraft_lite.objects.codec.state.digests import BUDGET, Round, Slice
from pyraft_lite.objects.codec.state.encoder import Encoder
from pyraft_lite.objects.compat.entries import Announcement
from pyraft_lite.objects.machine.machine import ObjectMachine
from pyraft_lite.objects.messages import Command, LogEntry
from tests.docs.walk_through import ROOT

PAGE = (ROOT / "docs/contributing/formats.md").read_text()


class Note(msgspec.Struct, dict=True):
    __module__ = "jobs"

    text: str

    def __post_init__(self) -> None:
        self.size = len(self.text)


def code_in(language: str) -> str:
    return "\n".join(re.findall(rf"^```{language}\n(.*?)^```$", PAGE, re.MULTILINE | re.DOTALL))


def rows_under(header: str) -> list[list[str]]:
    """Returns the cells of all tables whose header starts with this text."""
    rows = []
    for paragraph in PAGE.replace("`", "").split("\n\n"):
        if paragraph.startswith(header):
            for line in paragraph.splitlines()[2:]:
                cells = line.strip("|").split("|")
                rows.append([cell.strip() for cell in cells])
    assert rows, f"no table starts with {header}"
    return rows


@pytest.fixture(scope="module")
def page() -> Iterator[dict[str, Any]]:
    """Runs the page's code, checks its printed output, and returns its variables."""
    module = ModuleType("jobs")
    variables = vars(module)
    for each in (Decimal, ExtType, HTTPStatus, Note, OrderedDict, ZoneInfo, datetime):
        variables[each.__name__] = each
    with pytest.MonkeyPatch.context() as patch:
        patch.setitem(sys.modules, "jobs", module)
        exec(code_in("python"), variables)
        examples = doctest.DocTestParser().get_doctest(code_in("pycon"), variables, "formats.md", None, 0)
        assert doctest.DocTestRunner(verbose=False).run(examples, clear_globs=False).failed == 0
        yield examples.globs


def entry_at(index: int, data: bytes) -> Entry:
    return Entry(index, 2, EntryType.COMMAND, data, b"", NANOSECONDS)


def test_the_entry_produces_the_snapshot(page: dict[str, Any]) -> None:
    machine = ObjectMachine(page["Jobs"])
    assert machine.methods["submit"].encode_arguments([page["Job"]("a")], {}) in page["entry"]
    machine.apply(entry_at(4, msgspec.msgpack.encode(Command(session=7))))
    machine.apply(entry_at(5, page["entry"]))
    sink = io.BytesIO()
    machine.snapshot().persist(sink)
    assert sink.getvalue() == page["snapshot"]


def test_the_snapshot_restores_a_state_with_the_digests(page: dict[str, Any]) -> None:
    machine = ObjectMachine(page["Jobs"])
    machine.restore(io.BytesIO(page["snapshot"]))
    assert machine.state.waiting == [page["Job"]("a")]
    assert Round(machine.state).advance(BUDGET) == msgspec.msgpack.decode(page["digests"], type=Slice)


def test_the_block_holds_the_entry(page: dict[str, Any]) -> None:
    (block,) = read_blocks(page["block"], 5)
    assert list(block.decode()) == [(entry_at(5, page["entry"]), packb([1, "", []]))]
    assert block.leader() == Version("1.0", "0123456789abcdef")


@pytest.mark.parametrize(("value", "parts"), rows_under("| value | parts |"))
def test_a_value_encodes_as_its_parts(page: dict[str, Any], value: str, parts: str) -> None:
    encoded = Encoder(Names(page["Jobs"])).encode(eval(value, page))
    assert [unpackb(part) for part in encoded] == eval(parts, page)


@pytest.mark.parametrize(("value", "parts"), rows_under("| value | parts |") + rows_under("| decoded value |"))
def test_parts_decode_as_their_value(page: dict[str, Any], value: str, parts: str) -> None:
    encoded = [packb(part) for part in eval(parts, page)]
    assert repr(Decoder(Names(page["Jobs"]), encoded).decode()) == repr(eval(value, page))


@pytest.mark.parametrize(("argument", "encoding"), rows_under("| argument |"))
def test_an_argument_has_its_encoding(page: dict[str, Any], argument: str, encoding: str) -> None:
    value, packed = eval(argument, page), eval(encoding, page)
    schema = Schema([type(value)], 1)
    assert CallEncoder(schema).encode([value]) == [packb(packed)]
    assert CallDecoder(schema).decode(packb([packed])) == [value]


def test_each_tag_of_a_value_is_listed() -> None:
    listed = {name: int(tag) for tag, name, *_ in rows_under("| tag | name |")}
    assert listed | {"FIRST_DEFINITION": 32} == {name: tag for name, tag in vars(tags).items() if name.isupper()}


def test_each_kind_of_entry_is_listed_with_its_elements() -> None:
    kinds = [Announcement, *get_args(LogEntry)]
    expected = [[str(kind.__struct_config__.tag), kind.__name__, ", ".join(kind.__struct_fields__)] for kind in kinds]
    assert sorted(rows_under("| tag | entry |")) == sorted(expected)


def test_each_tagged_class_of_an_argument_is_listed() -> None:
    listed = {name for names, _ in rows_under("| name | elements") for name in names.split(", ")}
    assert listed == CLASSES.keys() - {"NoneType", "bool", "float", "bytes", "list"}
