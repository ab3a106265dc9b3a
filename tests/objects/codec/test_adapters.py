"""The descriptions of classes, and the rule that only the adapters know the optional libraries."""

import gc
import re
import subprocess
import sys
import weakref
from dataclasses import dataclass, field, make_dataclass
from pathlib import Path
from typing import Annotated, Any, NamedTuple

import attrs
import msgspec
import pydantic
import pytest

import pyraft_lite
from pyraft_lite.objects.codec.records import info_of


def without_docstrings(file: Path) -> str:
    """Docstrings are part of the manual, which names the libraries that users bring."""
    return re.sub(r'(?ms)^ *""".*?"""$', "", file.read_text())


@pytest.mark.parametrize(
    ("pattern", "allowed"),
    [
        (r"(?i)pydantic", {"model.py", "json_pydantic.py", "json_values.py"}),  # The last only picks the validator.
        (
            r"__pydantic|(import|from) pydantic|annotated_types|BaseModel|\bmodel_(config|fields|rebuild)",
            {"model.py", "json_pydantic.py"},
        ),
        (r"_attrs_|_frozen_setattrs|\battr\._make|(import|from) attrs?\b", {"attrs.py"}),
    ],
    ids=["pydantic-name", "pydantic-api", "attrs-api"],
)
def test_a_library_is_known_only_to_its_adapter_and_validator(pattern: str, allowed: set[str]) -> None:
    files = Path(pyraft_lite.__file__).parent.rglob("*.py")
    assert sorted(file.name for file in files if re.search(pattern, without_docstrings(file))) == sorted(allowed)


def test_descriptions_import_no_optional_library() -> None:
    program = """
import collections, dataclasses, msgspec, sys
from pyraft_lite.objects.codec.records import info_of
for define in (dataclasses.make_dataclass, collections.namedtuple, msgspec.defstruct):
    info = info_of(kind := define("Row", ["id"]))
    assert [*info.fields] == ["id"] and info.build({"id": 1}) == kind(1)
print(sorted({"attr", "attrs", "pydantic", "pydantic_core"} & sys.modules.keys()))
"""
    assert subprocess.check_output([sys.executable, "-c", program], text=True, timeout=60) == "[]\n"


@pytest.mark.parametrize("library", [dataclass, attrs.define, msgspec.Struct, NamedTuple, pydantic.BaseModel])
def test_each_adapter_describes_and_builds_its_classes(library: Any) -> None:
    is_decorator = library in (dataclass, attrs.define)

    class Row(object if is_decorator else library):
        id: int
        name: str = "none"

    kind = library(Row) if is_decorator else Row
    info = info_of(kind)
    assert info_of(kind) is info
    assert info.hints() == {"id": int, "name": str}
    assert (info.fields["id"].default, info.fields["name"].constant) == (None, "none")
    assert info.visible_attributes(info.build({"id": 1})) == {"id": 1, "name": "none"}


@pytest.mark.parametrize("decorate", [dataclass, attrs.define(slots=False), pydantic.dataclasses.dataclass])
def test_a_description_follows_a_late_decorator(decorate: Any) -> None:
    @decorate
    class Base:
        id: int = 0

    class Row(Base):
        name: str = ""

    assert [*info_of(Row).fields] == ["id"]
    assert decorate(Row) is Row
    assert [*info_of(Row).fields] == ["id", "name"]


def test_a_description_follows_a_rebuilt_model() -> None:
    class Row(pydantic.BaseModel):
        id: int = 1

    assert info_of(Row).fields["id"].constant == 1
    Row.model_fields["id"].default = 2
    Row.model_rebuild(force=True)
    assert info_of(Row).fields["id"].constant == Row().id == 2


def test_a_model_gets_the_default_from_a_forward_reference(monkeypatch: pytest.MonkeyPatch) -> None:
    kind = pydantic.create_model("Row", __module__=__name__, tags=("Tags", ...))
    info = info_of(kind)
    assert info.fields["tags"].default is None
    monkeypatch.setitem(globals(), "Tags", Annotated[list[str], pydantic.Field(default_factory=list)])
    assert info.hints() == {"tags": list[str]}
    assert info.fields["tags"].constant == kind().tags == []


@pytest.mark.parametrize("define", [make_dataclass, msgspec.defstruct])
def test_an_undefined_name_is_not_cached(define: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    kind = define("Row", [("id", "Later")])
    kind.__module__ = __name__
    with pytest.raises(NameError, match="Later"):
        info_of(kind).hints()
    monkeypatch.setitem(globals(), "Later", int)
    assert info_of(kind).hints() == {"id": int}


def test_a_class_has_the_fields_of_both_its_libraries() -> None:
    @attrs.define
    class Base:
        id: int = attrs.field(default=0, eq=False)

    @dataclass
    class Row(Base):
        name: str = field(default="", compare=False)

    assert [*info_of(Row).fields] == ["name", "id"]
    assert info_of(Row).uncompared == {"name", "id"}
    assert info_of(Row).parameters == {"name": "name"}


def test_a_description_does_not_keep_a_dataclass_alive() -> None:
    kind = make_dataclass("Row", ["id"])
    assert info_of(kind).fields
    reference = weakref.ref(kind)
    del kind
    gc.collect()
    assert reference() is None


def test_a_default_with_a_method_get_default_is_an_ordinary_one() -> None:
    default = type("Priority", (), {"get_default": None})()
    assert info_of(make_dataclass("Ticket", [("priority", Any, default)])).fields["priority"].constant is default
