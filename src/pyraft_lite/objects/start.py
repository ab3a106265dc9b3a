"""Starts a node of a replicated object. Its imports take a second, in which a signal ends the process in order."""

from pyraft_lite.objects.replicated import Replicated
from pyraft_lite.program.signals import exit_on_signals


def serve(kind: type[Replicated]) -> None:
    """Runs a node of a replicated object, as the command line says. ``--help`` lists the arguments."""
    exit_on_signals()
    from pyraft_lite.objects.server.command_line import run_program  # Imports gRPC, which takes time.

    run_program(kind)
