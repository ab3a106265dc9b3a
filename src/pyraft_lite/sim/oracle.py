"""Follows the requests of clients, and checks their results."""

from collections.abc import Callable
from dataclasses import dataclass

from pyraft_lite.core.entry import Entry
from pyraft_lite.core.errors import RaftError
from pyraft_lite.core.events import Token
from pyraft_lite.sim.clock import Lifetime, VirtualClock
from pyraft_lite.sim.linearizability import Operation
from pyraft_lite.sim.network import Endpoint
from pyraft_lite.sim.violation import Violation
from pyraft_lite.sim.workload import Read, Write


@dataclass(eq=False, slots=True)
class Request:
    """A request to a node; it is the core's token for it.

    Attributes:
        lifetime: Of the node. If it crashes, the outcome of the request is unknown.
        called: Logical timestamp, which also identifies the request.
        operation: A read or a write; None for requests of operators.
        min_index: For a read: the highest index that was acknowledged before it.
    """

    node: Endpoint
    lifetime: Lifetime
    called: int
    operation: Read | Write | None
    min_index: int

    @property
    def extensions(self) -> bytes:
        """Identifies the request in the extensions of its entry."""
        return b"%d" % self.called


class Oracle:
    """Follows every request to its end, and checks the guarantees that clients rely on.

    Attributes:
        acknowledged: The index of each acknowledged write, by the extensions of its entry.
        acknowledged_index: The highest of these indexes.
        history: All completed reads and writes.
    """

    def __init__(self, clock: VirtualClock) -> None:
        self._clock = clock
        self.acknowledged: dict[bytes, int] = {}
        self.acknowledged_index = 0
        self.history: list[Operation] = []
        self._open: dict[Request, None] = {}
        self._unsure: dict[bytes, Request] = {}  # writes that were not acknowledged, but may take effect
        self._refused: set[bytes] = set()
        self._applied: dict[bytes, tuple[int, int, object]] = {}  # extensions -> index, timestamp, output

    def begin(self, node: Endpoint, operation: Read | Write | None = None) -> Request:
        """Registers a request, which the caller then sends to the node."""
        request = Request(node, node.lifetime, self._clock.timestamp(), operation, self.acknowledged_index)
        self._open[request] = None
        if isinstance(operation, Write):
            self._unsure[request.extensions] = request
        return request

    def applied(self, token: Token, index: int, output: object) -> None:
        """A write is acknowledged."""
        request = self.end(token)
        key = request.extensions
        if key not in self._applied or self._applied[key][0] != index:
            raise Violation("AcknowledgedWrites", f"{request.node.name} acknowledges a write at {index} without entry")
        self.acknowledged[key] = index
        self.acknowledged_index = max(self.acknowledged_index, index)
        if isinstance(request.operation, Write):
            del self._unsure[key]
            self.history.append(Operation(request.operation.input, request.called, self._clock.timestamp(), output))
            request.operation.respond(output)

    def failed(self, token: Token, error: RaftError) -> None:
        request = self.end(token)
        if error.had_no_effect:
            self._refused.add(request.extensions)
            self._unsure.pop(request.extensions, None)

    def read(self, token: Token, index: int) -> Callable[[object], None]:
        """Checks the index of a read (R16). Returns the function that answers the read once ``index`` is applied."""
        request = self.end(token)
        name, operation = request.node.name, request.operation
        if index < request.min_index:
            raise Violation("NoStaleRead", f"{name} reads at {index}, {request.min_index} was acknowledged before")
        assert isinstance(operation, Read)

        def answer(fsm: object) -> None:
            output = operation.query(fsm)
            self.history.append(Operation(operation.input, request.called, self._clock.timestamp(), output, True))

        return answer

    def entry_applied(self, entry: Entry, output: object) -> None:
        """A node has applied an entry. The first node to do so determines the time and the output of its write."""
        if not entry.extensions:
            return
        if entry.extensions in self._refused:
            raise Violation("RefusedWrites", f"{entry} is committed, though the write was refused")
        if entry.extensions not in self._applied:
            self._applied[entry.extensions] = (entry.index, self._clock.timestamp(), output)
        elif (index := self._applied[entry.extensions][0]) != entry.index:
            raise Violation("NoWriteTwice", f"{entry} was applied before at {index}")

    def unanswered(self) -> list[Request]:
        """Returns the open requests whose node has not crashed since."""
        return [request for request in self._open if not request.lifetime.is_over]

    def whole_history(self) -> list[Operation]:
        """Returns all reads and writes that took effect.

        A write without acknowledgement took effect if it was applied; its output is known from there.
        """
        return self.history + [
            Operation(request.operation.input, request.called, *self._applied[key][1:])
            for key, request in self._unsure.items()
            if request.operation is not None and key in self._applied
        ]

    def end(self, token: Token) -> Request:
        """Removes a request that has its result, and returns it."""
        assert isinstance(token, Request)
        if token not in self._open:
            raise Violation("OneResult", f"a request to {token.node.name} got two results")
        del self._open[token]
        return token
