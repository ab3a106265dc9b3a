"""What a node reports about its application, in the status, the probes and the metrics.

Every node has an :class:`Application`, as ``raft.internal.application``, so callers need no test for its kind. It is
always an object of this library, never the user's state machine, whose names could mean something else.
"""

from collections.abc import Iterable
from typing import Any

from pyraft_lite.pb.private.raft_status_pb2 import NodeResponse
from pyraft_lite.runtime.reports.values import Busy


class Application:
    """The defaults, which suit a state machine that the user has written. Call all methods on the event loop.

    Attributes:
        takes_commands: Whether the program has code that runs on every node.
        schema_part: A part that all versions of the program compare, if they encode equal data equally.
        pause_reason: Why the node applies no entries, as a phrase that ends with "the leader"; otherwise "".
        leader_error: The error of the call to the leader, if the pause has lasted for ten seconds; otherwise "".
    """

    takes_commands = True
    schema_part: str | None = None
    pause_reason = leader_error = ""

    def add_to_status(self, status: NodeResponse) -> None:
        """Sets the fields that describe the application, such as its version."""

    def trouble(self, *, is_leader: bool) -> NodeResponse.Trouble:
        """Returns a new report for the status, the metrics, the readiness probe and the choice of a leader."""
        return NodeResponse.Trouble()

    def blocking_call(self) -> Busy | None:
        """Returns a slow call that even reads wait for. Once it is stuck, the node is not ready and sends no backup."""
        return None

    def applied_time(self) -> float:
        """Returns the Unix time of the latest command, if snapshots keep it through a restore. Otherwise 0."""
        return 0.0

    def describe_failure(self, response: object) -> str:
        """Returns why the command with this response has failed, or an empty string."""
        return ""

    def objection_to_bootstrap(self) -> str:
        """Returns why the program may only join a cluster or restore a backup, or an empty string."""
        return ""

    def collect_metrics(self) -> Iterable[Any]:
        """Returns further metric families for Prometheus. Only a node that serves HTTP calls this."""
        return ()
