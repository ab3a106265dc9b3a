"""A stored class keeps its module, although the replicated class's module has a namesake."""

import sys
from dataclasses import dataclass

import pytest

from pyraft_lite import Replicated
from pyraft_lite.objects.codec.classes import Names


class Fee:
    pass


@dataclass
class Shop(Replicated):
    pass


@pytest.fixture
def find(tmp_path, monkeypatch):
    def find(source):
        if source is not None:
            (tmp_path / "abroad.py").write_text(source)
        return Names(Shop).find("abroad", "Fee", may_import=True)

    monkeypatch.syspath_prepend(tmp_path)
    yield find
    sys.modules.pop("abroad", None)


@pytest.mark.parametrize("source", ["class Fee: ...", "Fee = type('Fee', (), {})", "if True:\n    class Fee: ..."])
def test_the_stored_module_is_imported_first(find, source):
    assert find(source) is sys.modules["abroad"].Fee


@pytest.mark.parametrize("source", [None, "raise SystemExit", f"from {__name__} import Fee\nraise SystemExit"])
def test_a_former_script_does_not_run_again(find, source):
    assert find(source) is Fee


def test_a_failed_import_does_not_select_the_namesake(find):
    assert find("import not_installed\nclass Fee: ...") is not Fee
