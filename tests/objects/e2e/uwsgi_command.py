"""Runs uWSGI from the package pyuwsgi, which has wheels."""

import sys
import sysconfig
from pathlib import Path

import pyraft_lite


def uwsgi_command():
    """Returns the command that runs uWSGI with this environment's packages."""
    # A reload leaves the virtual environment.
    paths = f"PYTHONPATH={sysconfig.get_path('purelib')}:{Path(pyraft_lite.__file__).parents[1]}"
    return ["env", paths, str(Path(sys.executable).with_name("pyuwsgi")), "--die-on-term"]
