"""Shows the state and the log to administrators."""

from pyraft_lite.node.node import Node
from pyraft_lite.objects.base import Base
from pyraft_lite.objects.server.machine import ObjectMachine


def add_inspect_service(node: Node, kind: type[Base], machine: ObjectMachine) -> None:
    """Adds the service to a node."""
