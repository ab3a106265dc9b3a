"""Calls with JSON arguments, for the shell and for other languages."""

from pyraft_lite.node.node import Node
from pyraft_lite.objects.base import Base
from pyraft_lite.objects.server.machine import ObjectMachine
from pyraft_lite.objects.server.service import ObjectService


def add_json_service(node: Node, kind: type[Base], machine: ObjectMachine, service: ObjectService) -> None:
    """Adds the service to a node."""
