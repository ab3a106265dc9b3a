"""The commands that install, upgrade and back up a node work as printed, and give the service's user no privileges."""

import re
import shutil
import subprocess
import sys
import tempfile
import venv
import zipfile
from pathlib import Path

import pytest

from pyraft_lite.testing.processes import WAIT_TIMEOUT, free_ports
from tests.docs.walk_through import ROOT, run
from tests.program.test_deployment import start

GUIDE = "docs/operations/deployment.md"
PRINTED, OLDER, NEWER = "0.12.0", "0.9.0", "0.13.0"
SERVICE_ID = 54321
"""The user and group id that stands in for ``pyraft-lite``."""


def printed(file: str, pattern: str) -> list[str]:
    found = re.findall(pattern, (ROOT / file).read_text(), re.MULTILINE)
    assert found
    return found


class Host:
    """A directory with the files of deploy/ and some wheels, and a virtual environment in which pip works offline."""

    def __init__(self, directory: Path) -> None:
        self.directory, self.venv = directory, directory / "venv"
        venv.create(self.venv, symlinks=True)
        (self.site,) = self.venv.glob("lib/*/site-packages")
        (self.site / "pip").symlink_to(Path(pytest.importorskip("pip").__file__).parent)  # Much faster than ensurepip.
        (self.venv / "bin/pip").write_text(f'#!/bin/sh\nexec {self.venv}/bin/python -m pip "$@"\n')
        (self.venv / "bin/pip").chmod(0o755)
        script = (ROOT / "deploy/install.sh").read_text()
        (directory / "install.sh").write_text(script.replace("/opt/pyraft-lite", str(self.venv)))
        self.build("web", "1")

    def build(self, name: str, version: str, content: str = "") -> None:
        """Writes a wheel with one file, which holds its version and ``content``."""
        info = f"{name}-{version}.dist-info"
        extra = "Provides-Extra: http\nRequires-Dist: web; extra == 'http'\n" if name == "pyraft_lite" else ""
        with zipfile.ZipFile(self.directory / f"{name}-{version}-py3-none-any.whl", "w") as wheel:
            wheel.writestr(f"{name}.txt", version + content)
            wheel.writestr(f"{info}/METADATA", f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n{extra}")
            wheel.writestr(f"{info}/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
            wheel.writestr(f"{info}/RECORD", f"{name}.txt,,\n{info}/METADATA,,\n{info}/WHEEL,,\n{info}/RECORD,,\n")

    def preinstall(self, version: str) -> None:
        with zipfile.ZipFile(self.directory / f"pyraft_lite-{version}-py3-none-any.whl") as wheel:
            wheel.extractall(self.site)

    def install(self, command: str) -> str:
        """Runs a command; returns the content of the installed wheel."""
        offline = f"export PIP_NO_INDEX=1 PIP_FIND_LINKS={self.directory} PATH={self.venv}/bin:$PATH"
        run([offline, "umask 077", f"VERSION={PRINTED}", command], self.directory, WAIT_TIMEOUT)
        return (self.site / "pyraft_lite.txt").read_text()


@pytest.fixture
def host(tmp_path: Path) -> Host:
    host = Host(tmp_path)
    for version in (PRINTED, OLDER, NEWER):
        host.build("pyraft_lite", version)
    return host


def test_the_runbook_upgrades_reinstalls_and_rolls_back_among_several_wheels(host: Host):
    (upgrade,) = set(printed("docs/runbooks.md", r"^node\d\$ (.+) && systemctl restart"))
    assert printed(GUIDE, r"^sh install.+") == [upgrade]
    host.preinstall(OLDER)
    assert host.install(upgrade) == PRINTED
    assert (host.site / "web.txt").stat().st_mode & 0o777 == 0o644
    host.build("pyraft_lite", PRINTED, " rebuilt")
    assert host.install(upgrade) == f"{PRINTED} rebuilt"
    assert host.install(f"VERSION={OLDER}; {upgrade}") == OLDER


def test_the_image_gets_the_version_of_its_build_argument(host: Host):
    (argument,) = printed(GUIDE, r"^docker build .*--build-arg (\S+)")
    ((name, files, command),) = printed("deploy/Containerfile", r"^ARG (\w+)\nCOPY (.+) /wheel/\nRUN (.+)")
    assert argument.startswith(f"{name}=")
    build = f"mkdir wheel; cp {files} wheel; {argument}; {command.replace('/wheel/', 'wheel/')}"
    assert host.install(build) == PRINTED


@pytest.mark.parametrize("arguments", [[], [""], ["0.1"], ["0.9*"]])
def test_a_missing_or_unknown_version_is_rejected_with_the_available_ones(host: Host, arguments):
    result = subprocess.run(["sh", host.directory / "install.sh", *arguments], capture_output=True, text=True)
    assert result.returncode == 2
    assert f"available versions: {PRINTED} {NEWER} {OLDER}" in result.stderr
    assert "".join(arguments) in result.stderr


def test_the_backup_job_runs_as_the_user_of_the_service_and_saves_a_backup(tmp_path: Path):
    ((user, job),) = printed(GUIDE, r"^ +0 3 \* \* \* (\S+) (.+)")
    assert [user] == printed("deploy/pyraft-lite@.service", r"^User=(.+)")
    (directory,) = printed(GUIDE, rf"^ +install -d -o {user} -m 700 (\S+)")
    address = f"localhost:{free_ports(1)[0]}"
    settings = {"RAFT_ADDRESS": address, "RAFT_PEERS": address}
    (create,) = printed(GUIDE, r"^/opt/pyraft-lite/bin/raftadmin /etc/pyraft-lite/(.+)")
    subprocess.run([Path(sys.executable).with_name("raftadmin"), *create.split()], cwd=tmp_path, check=True)
    ((variable, file),) = printed(GUIDE, r"^(RAFT_TLS_\w+)=/etc/pyraft-lite/(.+)")
    settings[variable] = str(tmp_path / file)
    (tmp_path / "node1.env").write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
    job = job.replace(r"\%", "%").replace("/opt/pyraft-lite/bin", str(Path(sys.executable).parent))
    job = job.replace("/etc/pyraft-lite", str(tmp_path)).replace(directory, str(tmp_path))
    with start("node1", settings, tmp_path) as node:
        try:
            result = subprocess.run(["sh", "-c", job], stdout=subprocess.PIPE, text=True, timeout=WAIT_TIMEOUT)
        finally:
            node.kill()
    (backup,) = tmp_path.glob("[1-7].backup")
    assert backup.stat().st_size
    assert result.returncode == 3  # verify has run, but the node is alone.
    assert "no other member was compared" in result.stdout


@pytest.mark.usefixtures("may_switch_user")
def test_the_user_of_the_service_reads_its_settings_but_cannot_change_them():
    with tempfile.TemporaryDirectory() as directory:  # Other users cannot enter tmp_path.
        settings = Path(directory, "node1.env")
        settings.touch(0o600)
        for path in (directory, settings):  # As the guide of release 0.11 left them.
            shutil.chown(path, SERVICE_ID)
        for command in printed(GUIDE, r"^(ch(?:own|mod) .+) /etc/pyraft-lite$"):
            subprocess.run([*command.replace("pyraft-lite", str(SERVICE_ID)).split(), directory], check=True)

        def succeeds(command: str, user: int = SERVICE_ID) -> bool:
            script = ["sh", "-c", f"cd {directory} && {command}"]
            return not subprocess.run(script, user=user, group=user, extra_groups=[], capture_output=True).returncode

        assert succeeds("cat node1.env")
        assert not succeeds("cat node1.env", SERVICE_ID + 1)
        changes = ["echo >> node1.env", "chmod g+w node1.env", "mv node1.env old", "touch new"]
        assert [each for each in changes if succeeds(each)] == []
