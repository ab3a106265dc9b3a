"""``constraints.txt`` pins everything that the scripts install, within the bounds of ``pyproject.toml``."""

import tomllib
from pathlib import Path

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

ROOT = Path(__file__).parents[2]
LINES = [line for line in (ROOT / "constraints.txt").read_text().splitlines() if not line.startswith("#")]
PINS = [Requirement(line) for line in LINES]


def test_each_line_is_an_exact_version():
    assert [str(pin) for pin in PINS if [each.operator for each in pin.specifier] != ["=="]] == []


def test_each_requirement_has_pins_that_satisfy_it():
    settings = tomllib.loads((ROOT / "pyproject.toml").read_text())
    project = settings["project"]
    texts = [*settings["build-system"]["requires"], *project["dependencies"]]
    for group in (*project["optional-dependencies"].values(), *settings["dependency-groups"].values()):
        texts += [each for each in group if isinstance(each, str)]
    unpinned = []
    for requirement in map(Requirement, texts):
        name = canonicalize_name(requirement.name)
        versions = [each.version for pin in PINS if pin.name == name for each in pin.specifier]
        if not versions or not all(version in requirement.specifier for version in versions):
            unpinned.append(str(requirement))
    assert unpinned == [], "run scripts/pin"
