"""Tells the exception of a signal handler from the failure of the operation that the handler has interrupted.

A handler can run inside any ``try`` block of the main thread, and its exception can look like any other: a common
recipe for time limits raises ``TimeoutError(errno.ETIMEDOUT, ...)``. Only the traceback differs. Python passes the
interrupted frame to the handler, so a handler is a function that has its caller's frame among its arguments.
"""

from inspect import getargvalues
from traceback import walk_tb
from types import FrameType


def is_from_signal_handler(error: BaseException) -> bool:
    """Returns whether a signal handler has raised a caught exception. Misses a handler that deletes its arguments."""
    frames = [frame for frame, _ in walk_tb(error.__traceback__)]
    return any(_is_handler(frame) for frame in frames[1:])  # The first frame has caught the exception.


def raise_if_from_signal_handler(error: BaseException) -> None:
    """Raises a caught exception again if a signal handler has raised it."""
    if is_from_signal_handler(error):
        raise error


def _is_handler(frame: FrameType) -> bool:
    if frame.f_back is None:  # A generator that has finished.
        return False
    names, variadic_name, _, variables = getargvalues(frame)
    arguments = [variables.get(name) for name in names]
    if variadic_name is not None and isinstance(variables.get(variadic_name), tuple):
        arguments += variables[variadic_name]
    return any(argument is frame.f_back for argument in arguments)
