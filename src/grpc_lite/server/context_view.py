"""The base class of contexts that change part of a different context, on either server."""

from collections.abc import Callable
from typing import Any, Self


class ContextView:
    """Passes everything that a subclass does not define to the underlying context.

    A subclass that defines ``abort`` must also define ``abort_with_status``.
    """

    def __init__(self, context: Any) -> None:
        self._context = context

    def __getattr__(self, name: str) -> Any:
        return getattr(self._context, name)

    # As properties, these methods reject an assignment, which would not set the status.
    code = property(lambda self: self._context.code)
    details = property(lambda self: self._context.details)

    def add_done_callback(self, callback: Callable[[Self], object]) -> None:
        self._context.add_done_callback(lambda _: callback(self))
