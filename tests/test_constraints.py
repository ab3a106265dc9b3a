"""``constraints.txt`` pins everything that the scripts install, within the bounds of ``pyproject.toml``."""

import re
import tomllib
from pathlib import Path

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

ROOT = Path(__file__).parents[1]
LINES = [line for line in (ROOT / "constraints.txt").read_text().splitlines() if not line.startswith("#")]


def test_each_line_is_a_different_name_with_a_version():
    assert [line for line in LINES if not re.fullmatch(r"[a-z0-9-]+==[\w.]+", line)] == []
    assert len({line.partition("==")[0] for line in LINES}) == len(LINES)


def test_each_requirement_has_a_pin_that_satisfies_it():
    pins = dict(line.split("==") for line in LINES)
    settings = tomllib.loads((ROOT / "pyproject.toml").read_text())
    project = settings["project"]
    texts = [*settings["build-system"]["requires"], *project["dependencies"]]
    for group in (*project["optional-dependencies"].values(), *settings["dependency-groups"].values()):
        texts += [each for each in group if isinstance(each, str)]
    unpinned = []
    for requirement in map(Requirement, texts):
        name = canonicalize_name(requirement.name)
        if name not in pins or pins[name] not in requirement.specifier:
            unpinned.append(str(requirement))
    assert unpinned == [], "run scripts/pin"
