"""Knows whether a command that this node has interrupted may have been acknowledged (G19).

A leader responds without writing anything, so the log does not say that a command has finished. Only the process that
proposed the command knows that its caller got no result, and only until the log shows digests, or a command of a later
leader: a leader that has interrupted the command writes neither before it has overruled the other nodes.
"""

from pyraft_lite.core.errors import NotLeaderError
from pyraft_lite.objects.messages import Overrule

_REFUSAL = (
    "this node accepts no calls, since it has interrupted {0.command} at entry {0.index}, which may have been "
    "acknowledged: start the nodes that are down, or restart one with a higher --max_command_time; "
    "if the command never finishes, install a release in which it raises an exception"
)


class Interruptions:
    """The interrupted commands in a state. None of this is replicated.

    Attributes:
        led_terms: The terms in which this process has been the leader.
        found: The commands that this node or a leader has interrupted, by index.
        refusal: Why the state must not be served or kept, and the operator's next step; "" if it may.
    """

    def __init__(self) -> None:
        self.led_terms: set[int] = set()
        self.clear()

    def clear(self) -> None:
        """Forgets the interruptions of a state that was replaced, or that has become the leader's."""
        self.found: dict[int, Overrule] = {}
        self._undecided: dict[int, int] = {}  # The term of each own interruption; 0 if it may have been acknowledged.
        self.refusal = ""

    def check_refusal(self) -> None:
        """Raises NotLeaderError if the state must not be served. Clients then try the other nodes."""
        if refusal := self.refusal:
            raise NotLeaderError(refusal)

    def add(self, command: Overrule, term: int, *, is_repairable: bool) -> None:
        """Notes that this node has interrupted a command of ``term``. Without repairs, a refusal would never end."""
        self.found[command.index] = command
        if is_repairable:
            self._decide({**self._undecided, command.index: term if self._has_led(term) else 0})

    def overrule(self, entry: Overrule) -> None:
        """Notes that a leader has logged its interruption, so that no client has a result."""
        self.found[entry.index] = entry
        self._decide({index: term for index, term in self._undecided.items() if index != entry.index})

    def note_digests(self, check: int) -> None:
        self._decide({index: 0 if index < check else term for index, term in self._undecided.items()})

    def note_command(self, later_term: int) -> None:
        self._decide({index: 0 if term < later_term else term for index, term in self._undecided.items()})

    def _has_led(self, term: int) -> bool:
        return term in self.led_terms

    def _decide(self, undecided: dict[int, int]) -> None:
        self._undecided = undecided
        self.refusal = next((_REFUSAL.format(self.found[index]) for index, term in undecided.items() if not term), "")
