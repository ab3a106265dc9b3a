"""The file ``code`` tells a node after a crash whether the application's source has changed."""

import importlib
import sys
from types import SimpleNamespace

import pytest

from pyraft_lite.objects.replica.checks.code_record import CodeRecord
from pyraft_lite.objects.replica.checks.release import release_of


@pytest.fixture
def start(tmp_path, monkeypatch):
    """Returns a function that imports an application as a new process would, and opens its record."""

    def start(files, module="gym.app", loaded=(), root="source"):
        for name, source in files.items():
            file = tmp_path / root / name
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_text(source)
        monkeypatch.syspath_prepend(tmp_path / root)
        monkeypatch.setattr(sys, "dont_write_bytecode", True)
        try:
            for name in loaded:
                importlib.import_module(name)
            kind = importlib.import_module(module).Gym
            comparison = SimpleNamespace(
                machine=SimpleNamespace(state=kind()),
                release=release_of(kind),
                version="",
                mode="repair",
                has_new_code=False,
            )
            return CodeRecord(tmp_path, comparison), comparison
        finally:
            for name in [name for name in sys.modules if name.startswith("gym")]:
                del sys.modules[name]

    return start


@pytest.mark.parametrize(
    ("app", "rules", "statement"),
    [
        ("gym", "gym_rules.py", "from gym_rules import PRICE"),
        ("gym", "gym_rules.py", "try:\n    from gym_rules import *\nexcept ImportError: ..."),
        ("gym", "gym_rules.py", "def price():\n    import gym_rules"),
        ("gym", "gym_rules.py", "from gym_prices import PRICE"),
        ("gym.app", "gym_rules.py", "from gym_rules import PRICE"),
        ("gym.app", "gym/rules.py", "if True:\n    from gym.rules import PRICE"),
        ("gym.app", "gym/__init__.py", "from . import PRICE"),
        ("gym.model.app", "gym/rules/__init__.py", "def price():\n    from .. import rules"),
    ],
)
async def test_a_changed_constant_is_new_code_but_the_same_release(start, app, rules, statement):
    files = {
        f"{app.replace('.', '/')}.py": f"{statement}\nclass Gym: ...",
        "gym_prices.py": "from gym_rules import PRICE",
        rules: "PRICE = 100",
    }
    record, before = start(files, app)
    await record.store()
    assert not start(files, app)[1].has_new_code
    _, after = start({rules: "PRICE = 130"}, app)
    assert after.has_new_code
    assert after.release == before.release


async def test_lazy_imports_and_unused_files_are_not_new_code(start):
    app = "def later():\n    import gym_rules, gym_broken, gym_missing\nclass Gym: ..."
    record, _ = start({"gym/app.py": app, "gym_rules.py": "", "gym_broken.py": "print 1"})
    await record.store()
    _, after = start({"gym/unused.py": "PRICE = 1"}, loaded=["gym_rules", "gym.unused"])
    assert not after.has_new_code


@pytest.mark.filterwarnings("error")
async def test_a_file_with_a_syntax_warning_still_leads_to_its_imports(start):
    app = "def later():\n    import gym_rules\nclass Gym: ..."
    rules = "from gym_prices import PRICE\nDIGIT = '\\d'"
    record, _ = start({"gym/app.py": app, "gym_rules.py": rules, "gym_prices.py": "PRICE = 100"})
    await record.store()
    assert start({"gym_prices.py": "PRICE = 130"})[1].has_new_code


@pytest.mark.parametrize(("file", "is_new"), [("gym/rules.py", True), ("gym_library.py", False)])
async def test_the_dependencies_of_an_installed_application_are_not_its_code(start, file, is_new):
    app = "from gym.rules import PRICE\nfrom gym_library import PRICE\nclass Gym: ..."
    files = {"gym/app.py": app, "gym/rules.py": "PRICE = 1", "gym_library.py": "PRICE = 1"}
    record, _ = start(files, root="site-packages")
    await record.store()
    assert start({file: "PRICE = 2"}, root="site-packages")[1].has_new_code is is_new
