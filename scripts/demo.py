"""The demonstration that scripts/demo runs: a cluster loses its leader under load, then all data, and is restored."""

import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path

import click

from pyraft_lite.testing.processes import LocalClusterError
from tests.support.example_cluster import ExampleCluster

TRANSFER_AT = 200
"""How many words are in when leadership is handed over."""


def say(text: str) -> None:
    """One line of the story."""
    print(f"==> {text}", flush=True)


def encrypt(directory: Path) -> tuple[str, ...]:
    """Gives all programs of the demonstration one certificate; returns the flags of the nodes."""
    subprocess.run([Path(__file__).with_name("raft-certificates"), directory, "demo"], check=True)
    for variable, file in (("CERT", "demo.pem"), ("KEY", "demo.key"), ("CA", "ca.pem")):
        os.environ[f"RAFT_TLS_{variable}"] = str(directory / file)
    return "--tls_peer_names", "demo"


def demonstrate(directory: Path, flags: Sequence[str]) -> None:
    """Tells and shows the story; raises LocalClusterError if it goes otherwise."""
    with ExampleCluster(directory, flags=flags) as cluster:
        first, *others = cluster.nodes
        say(f"three nodes start with --peers {cluster.target}, and form a cluster")
        for name in cluster.nodes:
            cluster.launch(name, "--peers", cluster.target)
        for name in cluster.nodes:
            cluster.wait_until_serving(name)
        say(f"{cluster.leader()} leads")

        began = time.monotonic()
        start = cluster.applied_index(first) or 0
        hammer = cluster.start_hammer("--concurrency", "1")
        try:
            say("hammer adds the words for 1 to 1999, one at a time: else it would be done before anything can happen")
            cluster.wait_for(lambda: (cluster.applied_index(first) or 0) > start + TRANSFER_AT, "hammer is under way")

            say(f"meanwhile {cluster.leader()} leads: raftadmin leadership_transfer")
            cluster.check_raftadmin("--leader", cluster.target, "leadership_transfer")
            victim = cluster.leader()
            say(f"now {victim} leads: kill -9")
            cluster.kill(victim)
            if hammer.poll() is not None:
                raise LocalClusterError("hammer was done before the leader was killed")
            killed = time.monotonic()
            successor = cluster.leader()
            say(f"{successor} leads after {time.monotonic() - killed:.2f} s; {victim} is started again")
            cluster.start(victim)
            output, errors = hammer.communicate(timeout=120)
        finally:
            hammer.kill()
            hammer.wait()
        if hammer.returncode:
            raise LocalClusterError(f"hammer failed:\n{errors}")
        say(f"hammer is done after {time.monotonic() - began:.2f} s")

        index = cluster.wait_until_equal()
        words = common_words(cluster)
        say(f"all three nodes agree at index {index}: raftadmin backup")
        cluster.check_raftadmin(cluster.target, "backup", str(directory / "backup"))
        stop(cluster)
        say(f"they have stopped, and lose all data; {first} starts with --restore")
        for name in cluster.nodes:
            shutil.rmtree(directory / name)
        cluster.launch(first, "--restore", str(directory / "backup"), "--peers", cluster.target)
        for name in others:
            cluster.launch(name, "--peers", cluster.target)
        for name in cluster.nodes:
            cluster.wait_until_serving(name)
        cluster.wait_until_equal()
        if common_words(cluster) != words:
            raise LocalClusterError("the restored words differ")
        say("all three nodes have the words again; they stop")
        stop(cluster)
        say("hammer printed:")
        print(output, end="")


def common_words(cluster: ExampleCluster) -> tuple[str, ...]:
    """Returns what all nodes answer; raises LocalClusterError if they differ."""
    answers = {tuple(cluster.words(name)) for name in cluster.nodes}
    if len(answers) != 1:
        raise LocalClusterError(f"the nodes differ: {answers}")
    return answers.pop()


def stop(cluster: ExampleCluster) -> None:
    """Stops all nodes, the first last; raises LocalClusterError if one exits with an error."""
    first, *others = cluster.nodes
    for name in (*others, first):
        if code := cluster.stop(name):
            raise LocalClusterError(f"{name} exited with {code}; see {cluster.nodes[name].log}")


@click.command()
@click.option("--tls", is_flag=True, help="Encrypt all connections, with certificates made for this run.")
@click.option("--keep", is_flag=True, help="Keep the nodes' data and logs, and say where they are.")
def main(tls: bool, keep: bool) -> None:
    """Runs a cluster of three nodes through a transfer, the loss of its leader under load, and the loss of all data."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    directory = Path(tempfile.mkdtemp(prefix="raft-example-"))
    try:
        demonstrate(directory, encrypt(directory) if tls else ())
    except LocalClusterError as error:
        sys.exit(f"scripts/demo: {error}\nData and logs are in {directory}")
    if keep:
        say(f"data and logs are in {directory}")
    else:
        shutil.rmtree(directory)


if __name__ == "__main__":
    main()
