"""People copy the example's node, so it uses only the public API."""

import subprocess
import sys

import pytest

from tests.tooling.test_layout import ROOT, imported_names


@pytest.mark.parametrize("file", ["raft_example.py", "application.py", "start.py"])
def test_the_node_imports_only_names_of_the_api_reference(file: str) -> None:
    reference = (ROOT / "docs/reference/api.md").read_text()
    names = imported_names(ROOT / "src/raftexample" / file)
    ours = [name for name in names if name.startswith(("pyraft_lite", "grpc_lite"))]
    assert ours
    assert [name for name in ours if f"\n- `{name}`" not in reference] == []


def test_exit_on_signals_needs_no_slow_imports() -> None:
    program = "import sys; from pyraft_lite import exit_on_signals; assert not {'grpc', 'click'} & set(sys.modules)"
    subprocess.run([sys.executable, "-c", program], check=True)
