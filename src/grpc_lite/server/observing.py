"""How a server reports the durations of calls. A fast call runs no code of its observer, to stay cheap."""

from contextvars import ContextVar
from typing import Any, Protocol


class ObservedCall(Protocol):
    """An admitted call.

    Attributes:
        queued: The seconds for which it has waited at the pacer.
        note: Belongs to the observer.
    """

    context: Any
    queued: float
    note: Any

    @property
    def path(self) -> str: ...
    @property
    def is_unary(self) -> bool: ...
    @property
    def has_ended(self) -> bool: ...


class CallObserver(Protocol):
    """Watches the calls of a service.

    Attributes:
        threshold: The seconds from which a unary call is reported.
        needs_current_call: Whether the server sets :data:`current_call`.
    """

    threshold: float
    needs_current_call: bool

    def durations_of(self, path: str) -> list[float] | None:
        """Returns the list to which the server appends the seconds of a unary method's calls, or None."""

    def report(self, call: ObservedCall, code: object, seconds: float) -> None:
        """Called in the task of a unary call that was slow, or has a note. ``code`` may be None for OK."""


current_call: ContextVar[ObservedCall | None] = ContextVar("current_call", default=None)
"""The tasks that a call starts inherit it, and may outlive the call."""
