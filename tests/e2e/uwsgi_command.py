"""Finds Debian's uWSGI. The one on PyPI needs a compiler, so it is not a development dependency."""

import os
import shutil
import sys
import sysconfig
from pathlib import Path

import pytest

import pyraft_lite


def uwsgi_command():
    """Returns the command that runs uWSGI with this environment's packages. Outside CI, it may skip the test."""
    name = f"uwsgi_python3{sys.version_info.minor}"
    if not shutil.which(name):
        give_up = pytest.fail if os.environ.get("REQUIRE_UWSGI") else pytest.skip
        give_up(f"{name} is missing: run tests/interop/install uwsgi-core uwsgi-plugin-python3")
    paths = sysconfig.get_path("purelib"), Path(pyraft_lite.__file__).parents[1]
    return [name, "--die-on-term", *(f"--pythonpath={each}" for each in paths)]
