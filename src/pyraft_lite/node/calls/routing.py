"""Decides where a call of a service that forwards goes next. It does no I/O.

Two rules keep a write from being doubled, and a call from waiting for itself:

* A call that has run on a node while that node led is never forwarded or repeated.
* A node never forwards a forwarded call, and never calls itself. The first visit might hold a lock in an interceptor.
"""

from enum import Enum, auto
from typing import NamedTuple


class Stage(Enum):
    """The moments at which a node asks for a route.

    Attributes:
        ARRIVED: No interceptor has run.
        NEEDS_LEADER: The method has not started, and belongs on the leader: it streams, or has failed before.
        FAILED: The method or an interceptor has raised NotLeaderError.
    """

    ARRIVED = auto()
    NEEDS_LEADER = auto()
    FAILED = auto()


class Route(Enum):
    """The next step of a call.

    Attributes:
        HERE: Continue on this node. A failed call keeps its error.
        WAIT: Ask again once the node's facts may have changed.
        LEADER: Forward the call.
        RETURN: Tell the node that has forwarded the call that it has not started.
        REENTER: Leave the interceptors, and arrive again.
    """

    HERE = auto()
    WAIT = auto()
    LEADER = auto()
    RETURN = auto()
    REENTER = auto()


class CallFacts(NamedTuple):
    """Only unary methods that the stub has are holdable. ``may_have_led`` covers the run that has failed."""

    stage: Stage
    is_holdable: bool
    was_forwarded: bool
    may_have_led: bool = False


class NodeFacts(NamedTuple):
    """For the last three, see :class:`~pyraft_lite.runtime.calls.drain.Drain`."""

    leads: bool = False
    knows_leader: bool = False
    is_holding: bool = False
    is_starting: bool = False
    has_just_led: bool = False


def route(call: CallFacts, node: NodeFacts) -> Route:
    """Returns the next step of a call."""
    if call.stage is Stage.ARRIVED:
        if call.is_holdable and call.was_forwarded and node.has_just_led:
            return Route.RETURN
        return Route.WAIT if call.is_holdable and node.is_holding else Route.HERE
    if call.may_have_led or call.was_forwarded:
        return Route.HERE
    if node.leads:
        return Route.REENTER if call.is_holdable and call.stage is Stage.FAILED else Route.HERE
    if node.knows_leader:
        return Route.LEADER
    expects_leader = node.is_holding or node.is_starting
    return Route.WAIT if call.is_holdable and expects_leader else Route.HERE
