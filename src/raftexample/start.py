"""Starts ``raft-example``, whose imports take a second. A signal ends the process in order meanwhile."""

from pyraft_lite import exit_on_signals


def main() -> None:
    """Runs the program."""
    exit_on_signals()
    from raftexample.raft_example import main

    main()
