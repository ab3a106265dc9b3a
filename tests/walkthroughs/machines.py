"""Machines for the commands of an operator: ``node1`` to ``node4``, each with a disk and settings of its own.

They are Linux namespaces, so the commands need no other names, ports or paths than a document shows. The scripts in
``machine/`` stand in for systemd and other programs.
"""

import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import Self

from tests.docs.walk_through import ROOT, run

NAMES = ("node1", "node2", "node3", "node4")

WAIT_TIMEOUT = 30.0
"""Seconds that a script may take."""

LIFETIME = 300
"""Seconds after which all processes end, even if the test cannot end them."""

SEPARATE = ["unshare", "--map-root-user", "--mount", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"]

ENTER = ["nsenter", "--preserve-credentials", "--user", "--mount", "--net", "--pid", "--target"]

SET_UP = f"""
set -e
mkdir -p real etc/pyraft-lite lib/pyraft-lite opt/pyraft-lite mnt/spare
mount --rbind /etc real
ln -s $PWD/real/* etc
rm etc/hosts etc/passwd
echo 127.0.0.1 localhost >etc/hosts
echo pyraft-lite:x:0:0::/:/bin/false | cat real/passwd - >etc/passwd
ln -s {ROOT}/tests/walkthroughs/machine opt/pyraft-lite/bin
ip link set lo up
for number in 1 2 3 4; do
    mkdir -p node$number/etc node$number/disk
    ip address add 192.0.2.$number/32 dev lo
    echo 192.0.2.$number node$number >>etc/hosts
    mount -t tmpfs -o size=128m disk node$number/disk
done
mount --bind etc /etc
mount --bind lib /var/lib
for each in /opt/*/; do # The interpreter may be there.
    if [ -d "$each" ] && [ "$each" != /opt/pyraft-lite/ ]; then
        mkdir ".$each" && mount --rbind "$each" ".$each"
    fi
done
mount --rbind opt /opt
mount --bind mnt /mnt
echo ready
sleep {LIFETIME} &
wait # Bash also waits for processes whose parents have ended.
"""

SHELL = rf"""
export PATH={ROOT}/tests/walkthroughs/machine:{ROOT}/.venv/bin:$PATH PYTHONPATH={ROOT}
on() {{
    MACHINE=$PWD/$1 unshare --mount bash -ec '
        mount --bind $MACHINE/etc /etc/pyraft-lite
        mount --bind $MACHINE/disk /var/lib/pyraft-lite
        eval "$1"' - "$2"
}}
set -me
"""


class Machines:
    """Runs scripts on the machines until the end of its context.

    Args:
        directory: The working directory of the scripts. It has a directory for each machine, with its settings in
            ``etc``, and the ``log`` of its node.
    """

    def __init__(self, directory: Path) -> None:
        self.directory = directory

    def __enter__(self) -> Self:
        command = [*SEPARATE, "bash", "-c", SET_UP]
        self._first = subprocess.Popen(command, cwd=self.directory, stdout=subprocess.PIPE)
        assert self._first.stdout is not None
        assert self._first.stdout.readline() == b"ready\n"
        return self

    def __exit__(self, *_: object) -> None:
        self._first.kill()  # And all processes on the machines.
        self._first.communicate()

    def run(self, script: Sequence[str]) -> str:
        """Runs lines of Bash, in which ``on node1 COMMAND`` runs a command on a machine; returns the output."""
        file = self.directory / "script"
        file.write_text("\n".join([f"cd {self.directory}", SHELL, *script]))
        child = Path(f"/proc/{self._first.pid}/task/{self._first.pid}/children").read_text().strip()
        output, _ = run([f"{' '.join(ENTER)} {child} bash {file}"], self.directory, WAIT_TIMEOUT)
        return output

    def log(self, name: str) -> str:
        """Returns the log of the node on a machine."""
        return (self.directory / name / "log").read_text()
