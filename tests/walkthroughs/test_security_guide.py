"""The commands of the security guide set up a cluster with TLS."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.docs.walk_through import ROOT, commands, kept_ports, run


@pytest.mark.timeout(300)
@pytest.mark.xdist_group("documented ports")
def test_the_guide_sets_up_a_cluster_with_tls(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", f"{ROOT}/.venv/bin:{ROOT}/scripts", prepend=":")
    with kept_ports((50051, 50052, 50053)):
        output, errors = run([*commands("docs/security.md"), "kill $(jobs -p)", "wait"], tmp_path, timeout=120)
    assert "best_words" in output
    assert "plaintext" not in errors


@pytest.mark.parametrize(
    ("arguments", "path", "error"),
    [
        ([], os.defpath, "usage: raft-certificates DIRECTORY NAME"),
        (["missing"], os.defpath, "there is no directory missing; usage: raft-certificates DIRECTORY NAME"),
        ([".", "a"], "", "openssl: not found"),
    ],
)
def test_raft_certificates_says_what_it_needs(arguments: list[str], path: str, error: str, tmp_path: Path) -> None:
    command = [shutil.which("bash") or "", ROOT / "scripts/raft-certificates", *arguments]
    result = subprocess.run(command, env={"PATH": path}, cwd=tmp_path, capture_output=True, text=True)
    assert result.returncode
    assert error in result.stderr
