"""Knows whether a command that this node has interrupted may have been acknowledged (G19).

A leader responds without writing anything, so the log does not say that a command has finished. Only the process that
proposed the command knows that its caller got no result, and only until the log shows digests, or a command of a later
leader: a leader that has interrupted the command writes neither before it has overruled the other nodes.
"""

from pyraft_lite.objects.messages import Overrule

_REFUSAL = (
    "this node accepts no calls, since it has interrupted {0.command} at entry {0.index}, which may have been "
    "acknowledged: start the nodes that are down, or restart one with a higher --max_command_time; "
    "if the command never finishes, install a version in which it raises an exception"
)

_MAY_BE_ACKNOWLEDGED = 0
"""Replaces the term of an interrupted command for which a client may have a result. No real term is 0."""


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
        self._undecided: dict[int, int] = {}  # The term of each own interruption that no leader has logged, by index.
        self.refusal = ""

    def add(self, command: Overrule, term: int, *, is_repairable: bool) -> None:
        """Notes that this node has interrupted a command of ``term``.

        Args:
            is_repairable: The cluster version permits repairs. Without them, a refusal would last forever.
        """
        self.found[command.index] = command
        if not is_repairable:
            return
        if self._has_led(term):
            self._undecided[command.index] = term
        else:
            self._undecided[command.index] = _MAY_BE_ACKNOWLEDGED
        self._update_refusal()

    def overrule(self, entry: Overrule) -> None:
        """Notes that a leader has logged its interruption, so that no client has a result."""
        self.found[entry.index] = entry
        self._undecided.pop(entry.index, None)
        self._update_refusal()

    def note_digests(self, check: int) -> None:
        """Notes that a leader has logged its digests at the entry ``check``, so it has finished all prior commands."""
        for index in [*self._undecided]:
            if index < check:
                self._undecided[index] = _MAY_BE_ACKNOWLEDGED
        self._update_refusal()

    def note_command(self, later_term: int) -> None:
        """Notes that the leader of a term has accepted a command, which may be the retry of an interrupted one."""
        for index, term in [*self._undecided.items()]:
            if term < later_term:
                self._undecided[index] = _MAY_BE_ACKNOWLEDGED
        self._update_refusal()

    def _has_led(self, term: int) -> bool:
        return term in self.led_terms

    def _update_refusal(self) -> None:
        for index, term in self._undecided.items():
            if term == _MAY_BE_ACKNOWLEDGED:
                self.refusal = _REFUSAL.format(self.found[index])
                return
        self.refusal = ""
