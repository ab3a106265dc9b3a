"""Clients without Python call a replicated class: Node.js with only the .proto file, and grpcurl with reflection."""

import os
import re
import shlex
import subprocess
import sys
from importlib import import_module
from pathlib import Path
from subprocess import PIPE

import pytest

from pyraft_lite.testing import LocalCluster
from tests.docs.walk_through import ROOT, blocks, save_files
from tests.objects.services.json_theatre import Theatre

BUILD = ROOT / "build" / "interop"


def test_node_js_runs_each_command_once_through_a_failover(tmp_path: Path) -> None:
    with LocalCluster(Theatre, tmp_path) as cluster, (tmp_path / "errors").open("w") as errors:
        command = ["node", BUILD / "node" / "calls.js", cluster.addresses]
        with subprocess.Popen(command, stdin=PIPE, stdout=PIPE, stderr=errors, text=True) as client:
            assert client.stdin
            assert client.stdout
            try:
                leader = cluster.leader()
                results = [int(client.stdout.readline()) for _ in range(200)]
                cluster.kill(leader)
                results += [int(client.stdout.readline()) for _ in range(200)]
                client.stdin.close()
                results += map(int, client.stdout)
                assert client.wait() == 0
            finally:
                client.kill()
        with Theatre.connect(cluster.addresses) as theatre:
            assert sorted(results) == [*range(1, theatre.total() + 1)]
    assert "retrying" in (tmp_path / "errors").read_text()


def test_the_documented_commands_print_what_the_page_shows(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    save_files("docs/classes/tutorial.md", tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setenv("PATH", f"{BUILD / 'bin'}:{Path(sys.executable).parent}:{os.environ['PATH']}")
    _, *sessions = re.split(r"^\$ ", "".join(blocks("docs/classes/json.md", "console")), flags=re.MULTILINE)
    assert sum(each.startswith("grpcurl") for each in sessions) == 4
    with LocalCluster(import_module("theatre").Theatre, tmp_path, size=1) as cluster:
        for session in sessions:
            command, *shown = session.replace("localhost:50051", cluster.addresses).splitlines(keepends=True)
            with subprocess.Popen(shlex.split(command), stdout=PIPE, text=True) as process:
                assert process.stdout
                if command.endswith("/Watch\n"):
                    printed = [process.stdout.readline() for _ in shown]
                    process.terminate()
                else:
                    printed = process.stdout.readlines()
                    assert process.wait() == 0, command
            assert re.sub(r'"index": "\d+"', '"index": "9"', "".join(printed)) == "".join(shown)
