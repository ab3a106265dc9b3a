"""The thread that repeats the heartbeats of a leader whose event loop stalls (R31)."""

from math import inf
from random import Random
from typing import Any, Protocol

from pyraft_lite.core import RawNode, repeats
from pyraft_lite.core.events import Event, RepeatAnswered, RpcResponse
from pyraft_lite.core.messages import Response
from pyraft_lite.core.repeats import Repeat
from pyraft_lite.sim.clock import VirtualClock
from pyraft_lite.sim.network import Endpoint, Network

LATE_SHARE, LATENESS = 0.2, 1.5
"""The share of answers that the thread sees late, even in a later term, and their mean delay in seconds."""


class StalledNode(Endpoint, Protocol):
    """A node, as its thread sees it. ``SimulatedNode`` documents the members."""

    core: RawNode

    def local_time(self) -> float: ...


class SimulatedRepeater:
    """The thread during one stall. To the network, it is an endpoint with the address of its node."""

    host_up = True

    def __init__(self, node: StalledNode, clock: VirtualClock, network: Network[Any], random: Random) -> None:
        self.name, self.address, self.lifetime = node.name, node.address, node.lifetime
        self._node, self._clock, self._network, self._random = node, clock, network, random
        self._sent: list[Repeat] = []  # By rpc id.
        self._accepted_at: dict[str, float] = {}

    def run(self, until: float) -> None:
        """Sends the repeats that are due, now and at each interval before that time."""
        node = self._node
        for repeat in node.core.repeats.values():
            if repeat.is_due(node.local_time(), self._accepted_at.get(repeat.to.id, -inf)):
                self._network.send(self, len(self._sent), repeat.to, repeat.heartbeat)
                self._sent.append(repeat)
        interval = repeats.interval(node.core.settings)
        if self._clock.now + interval < until:
            self._clock.call_later(interval, self.lifetime.bind(self.run), until)

    def step(self, event: Event) -> None:
        """Receives the outcome of a repeat."""
        if not isinstance(event, RpcResponse) or not repeats.is_accepted(event.response):
            return
        if self._random.random() < LATE_SHARE:
            self._clock.call_soon(LATENESS, self.lifetime.bind(self._report), self._sent[event.rpc_id], event.response)
        else:
            self._report(self._sent[event.rpc_id], event.response)

    def _report(self, repeat: Repeat, response: Response) -> None:
        now = self._accepted_at[repeat.to.id] = self._node.local_time()
        self._node.step(RepeatAnswered(repeat, response, now))
