"""How a server reports the durations of calls. A fast call runs no code of its observer, to stay cheap."""

from contextvars import ContextVar
from typing import Any, Protocol

DEADLINE_MARGIN = 0.05
"""A client cancels its call at the deadline, which the server sees up to so many seconds later."""

TIMEOUT_ROUNDING = 0.1
"""Clients also round the timeout that they send up: ours by at most this fraction, and grpcio by less."""


def reported_status(status: str, remaining: float, seconds: float) -> str:
    """Returns the status that the client has probably seen, for logs and metrics.

    Args:
        status: The name of the status with which the server has finished the call.
        remaining: The time that was left until its deadline.
        seconds: Its duration.
    """
    margin = 0.0
    if status == "CANCELLED":
        margin = min(DEADLINE_MARGIN + TIMEOUT_ROUNDING * seconds, seconds)  # A timeout may be shorter than that.
    return "DEADLINE_EXCEEDED" if remaining <= margin else status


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
