"""The library shares a process with an application's protobuf names."""

import os
import subprocess
import sys

import pytest

from tests.docs.walk_through import ROOT


@pytest.mark.parametrize("implementation", ["upb", "python"])
@pytest.mark.parametrize(
    "steps",
    [
        pytest.param("own_names public_modules node", marks=pytest.mark.essential),
        "own_copies node public_modules",
        "library node own_copies",
        "node importing_file public_modules",
    ],
)
def test_an_application_loads_its_own_proto_files(tmp_path, steps, implementation):
    environment = os.environ | {"PYTHONPATH": str(ROOT), "PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION": implementation}
    command = [sys.executable, "-W", "error::RuntimeWarning", "-m", "tests.pb.application", *steps.split()]
    subprocess.run(command, cwd=tmp_path, env=environment, check=True)
