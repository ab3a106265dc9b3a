"""The commands that install, upgrade and back up a node work as printed, and give the service's user no privileges."""

import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
import zipfile
from importlib import metadata
from pathlib import Path

import pytest

from pyraft_lite.testing.processes import WAIT_TIMEOUT, free_ports
from tests.docs.walk_through import ROOT, run
from tests.program.test_deployment import start
from tests.support.privileges import probe
from tests.walkthroughs.machines import SEPARATE, Machines

GUIDE = "docs/operations/deployment.md"
PRINTED, OLDER, NEWER = "0.12.0", "0.9.0", "0.13.0"
SERVICE_ID = 54321
"""The user and group id that stands in for ``pyraft-lite``."""

OLD_PYTHON = shutil.which("python3.11", path=os.defpath)

NODE = """
import mmap, subprocess, sys, sysconfig
with open(sysconfig.get_path("purelib") + "/pyraft_lite.txt") as file:
    mapped = mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ)
print("started", flush=True)
sys.stdin.read()
import dependency
subprocess.run([sys.executable, "-c", "import sys; print(sys.version_info[:2])"])
"""
"""Like a node, it maps a file of its environment, and later imports a module and starts an interpreter."""


def printed(file: str, pattern: str) -> list[str]:
    found = re.findall(pattern, (ROOT / file).read_text(), re.MULTILINE)
    assert found
    return found


class Host:
    """A directory with the files of deploy/ and some wheels, and a virtual environment in which pip works offline."""

    def __init__(self, directory: Path, python: str = sys.executable) -> None:
        self.directory, self.venv = directory, directory / "venv"
        subprocess.run([python, "-m", "venv", "--without-pip", self.venv], check=True)
        (self.site / "pip").symlink_to(Path(pytest.importorskip("pip").__file__).parent)  # Much faster than ensurepip.
        (self.venv / "bin/pip").write_text(f'#!/bin/sh\nexec {self.venv}/bin/python -m pip "$@"\n')
        (self.venv / "bin/pip").chmod(0o755)
        script = (ROOT / "deploy/install.sh").read_text()
        (directory / "install.sh").write_text(script.replace("/opt/pyraft-lite", str(self.venv)))
        self.build("web", "1")
        for version in (PRINTED, OLDER, NEWER):
            self.build("pyraft_lite", version)

    @property
    def site(self) -> Path:
        (site,) = self.venv.glob("lib/*/site-packages")
        return site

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
    return Host(tmp_path)


@pytest.fixture
def old_host(tmp_path: Path) -> Host:
    """Has an older release and one of the operator's packages on Python 3.11."""
    if not OLD_PYTHON:
        pytest.skip("needs Debian 12's Python 3.11")
    host = Host(tmp_path, OLD_PYTHON)
    host.preinstall(OLDER)
    (host.site / "dependency.py").touch()
    return host


@pytest.mark.timeout(600)
@pytest.mark.skipif(not shutil.which("unzip"), reason="needs unzip")
def test_the_files_can_be_prepared_again_for_an_upgrade(tmp_path: Path):
    (block,) = printed(GUIDE, r"^(mkdir -p ~/shop.+\n.+\n.+)\n```")
    version = metadata.version("pyraft-lite")
    pip = f'pip() {{ (HOME={Path.home()}; {sys.executable} -m pip "$@"); }}'  # pip keeps the user's settings.
    script = [pip, f"HOME={tmp_path} VERSION={version}", block.replace("REPOSITORY_URL", ROOT.as_uri())]
    (tmp_path / "my-service").mkdir()
    for code in ("first", "second"):
        (tmp_path / "my-service/app.py").write_text(code)
        run(script, tmp_path, timeout=250)
        assert (tmp_path / "shop/my-service/app.py").read_text() == code
        assert (tmp_path / "shop/install.sh").read_text() == (ROOT / "deploy/install.sh").read_text()


def test_the_runbook_upgrades_reinstalls_and_rolls_back_among_several_wheels(host: Host):
    (upgrade,) = set(printed("docs/runbooks.md", r"^node\d\$ (.+) && systemctl restart"))
    assert set(printed(GUIDE, r"^sh install.+")) == {upgrade}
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


@pytest.mark.parametrize("is_installed", [False, True])
def test_an_old_python_is_rejected_before_anything_changes(old_host: Host, is_installed: bool):
    if not is_installed:
        shutil.rmtree(old_host.venv)
    before = sorted(old_host.directory.rglob("*"))
    command = ["sh", str(old_host.directory / "install.sh"), PRINTED]
    result = subprocess.run(command, env={"PATH": os.defpath, "PYTHON": OLD_PYTHON}, capture_output=True, text=True)
    assert result.returncode == 1
    (line,) = result.stderr.splitlines()
    assert f"{OLD_PYTHON} is missing or too old: pyraft-lite needs Python 3.15" in line
    assert sorted(old_host.directory.rglob("*")) == before


def test_an_upgrade_in_a_working_environment_needs_no_other_python(host: Host):
    (host.site / "dependency.txt").touch()
    assert host.install("PYTHON=missing sh install.sh $VERSION") == PRINTED
    assert (host.site / "dependency.txt").exists()


@pytest.mark.timeout(300)
def test_a_new_python_spares_a_running_node_and_keeps_the_previous_environment(old_host: Host):
    host, install = old_host, f"PYTHON={sys.executable} sh install.sh $VERSION"
    with subprocess.Popen(
        [host.venv / "bin/python", "-c", NODE], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as node:
        assert node.stdout.readline() == "started\n"
        assert host.install(f"if {install} 2>errors; then exit 1; fi") == OLDER
        assert re.search(rf"in use \(pid {node.pid}\).* stop the node", (host.directory / "errors").read_text())
        assert node.communicate(timeout=WAIT_TIMEOUT)[0] == "(3, 11)\n"
    (prepared,) = host.directory.glob("venv-python3.*/lib/*/site-packages")
    (prepared / "reinstalled.py").touch()
    assert host.install(install) == PRINTED
    assert (host.site / "reinstalled.py").exists()
    previous = host.directory / "venv-python3.11"
    assert f"{previous}/bin/python" in (previous / "bin/pip").read_text()
    subprocess.run([previous / "bin/python", "-c", "import dependency"], check=True)

    (rollback,) = printed(GUIDE, r"^ln .+")
    assert host.install(rollback.replace("/opt/pyraft-lite", str(host.venv))) == OLDER
    assert host.install(install) == PRINTED
    assert host.install(f"VERSION={NEWER}; {install}") == NEWER
    assert (previous / "lib/python3.11/site-packages/pyraft_lite.txt").read_text() == OLDER


def test_a_failed_installation_on_a_new_python_leaves_the_previous_environment_in_use(old_host: Host):
    (old_host.directory / "web-1-py3-none-any.whl").unlink()
    assert old_host.install(f"if PYTHON={sys.executable} sh install.sh $VERSION; then exit 1; fi") == OLDER
    assert not old_host.venv.is_symlink()


@pytest.mark.parametrize("fault", ["no python", "no pip"])
def test_a_retry_replaces_a_bad_environment_but_keeps_other_files(host: Host, fault: str):
    if fault == "no python":
        (host.venv / "bin/python").unlink()
        (host.venv / "bin/python").symlink_to("uninstalled")
    else:
        (host.venv / "bin/pip").unlink()
        (host.site / "pip").unlink()
    (host.venv / "bin/leftover").touch()
    (host.venv / "notes.txt").touch()
    assert host.install(f"PYTHON={sys.executable} sh install.sh $VERSION") == PRINTED
    assert not (host.venv / "bin/leftover").exists()
    assert (host.venv / "notes.txt").exists()


def test_an_environment_without_pip_keeps_its_packages(host: Host):
    (host.venv / "bin/pip").unlink()
    (host.site / "pip").unlink()
    (host.site / "dependency.py").touch()
    assert host.install(f"PYTHON={sys.executable} sh install.sh $VERSION") == PRINTED
    assert (host.site / "dependency.py").exists()


def test_the_image_installs_dependencies_as_root_and_runs_as_its_own_user(host: Host):
    ((command, user),) = printed(GUIDE, r"^USER root\nRUN (.+)\nUSER (.+)")
    assert [user] == printed("deploy/Containerfile", r"^USER (.+)")
    (host.directory / "my-service").mkdir()
    (host.directory / "my-service/requirements.txt").write_text("web\n")
    host.preinstall(PRINTED)
    host.install(command.replace("/opt/", ""))
    assert (host.site / "web.txt").exists()


def test_other_machines_reach_a_node_whose_own_name_resolves_to_loopback(tmp_path: Path):
    probe("create machines in namespaces", "ip link set lo up && mount -t tmpfs disk /opt", SEPARATE)
    (secret,) = printed(GUIDE, r"^/opt/pyraft-lite/bin/(raftadmin .+)")
    settings = "\n".join(printed(GUIDE, r"^RAFT_\w+=.+"))
    rescue = printed("docs/runbooks.md", r"^node3\$ ((?:cp|sed|printf) .*rescue.env|systemctl start .*@rescue)$")
    with Machines(tmp_path) as machines:
        (tmp_path / "etc/hosts").write_text("127.0.0.1 localhost\n127.0.1.1 node3\n192.0.2.1 node1\n192.0.2.2 node2\n")
        (tmp_path / "node3/etc/node3.env").write_text(settings.replace("ADDRESS=node1", "ADDRESS=node3"))
        for commands, port in [
            ([secret, "systemctl start pyraft-lite@node3"], 50051),
            (["systemctl stop pyraft-lite@node3", "mkdir /var/lib/pyraft-lite/rescue", *rescue], 50059),
        ]:
            machines.run([*(f"on node3 {shlex.quote(each)}" for each in commands), f": <>/dev/tcp/192.0.2.3/{port}"])


def test_the_backup_job_runs_as_the_user_of_the_service_and_saves_a_backup(tmp_path: Path):
    ((user, job),) = printed(GUIDE, r"^ +0 3 \* \* \* (\S+) (.+)")
    assert [user] == printed("deploy/pyraft-lite@.service", r"^User=(.+)")
    (directory,) = printed(GUIDE, rf"^ +install -d -o {user} -m 700 (\S+)")
    address = f"localhost:{free_ports(1)[0]}"
    settings = {"RAFT_ADDRESS": address, "RAFT_PEERS": address, "RAFT_LISTEN": address}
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
        for path in (directory, settings):  # The commands must also take them from the service's user.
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
