"""Kills a child process at a chosen point of a function, to see what a crash there leaves on the disk.

A *point* is a number of steps: lines, and calls of functions, including those in C such as a database's ``commit``.
"""

import multiprocessing
import os
import signal
import sys
import warnings
from collections.abc import Callable
from itertools import count
from typing import Any

TIMEOUT = 60.0
"""Seconds after which a child counts as hung. It normally runs for milliseconds."""


def run_until(point: int, prepare: Callable[[], object], function: Callable[[], object]) -> bool:
    """Calls ``prepare`` and ``function`` in a child. Returns True if it was killed at the point, False if it finished.

    The child is forked, so the functions need not be importable.

    Raises:
        RuntimeError: The child has failed or hung.
    """

    def run() -> None:
        prepare()
        steps = count(1)

        def step(*_: object) -> Any:
            if next(steps) == point:
                os.kill(os.getpid(), signal.SIGKILL)
            return step

        sys.settrace(step)
        sys.setprofile(step)
        function()
        os._exit(0)

    child = multiprocessing.get_context("fork").Process(target=run)
    with warnings.catch_warnings(action="ignore", category=DeprecationWarning):  # Other tests may have left threads.
        child.start()
    try:
        child.join(TIMEOUT)
        exit_code = child.exitcode
    finally:
        child.kill()
        child.join()
    if exit_code in (0, -signal.SIGKILL):
        return exit_code != 0
    problem = "hung" if exit_code is None else f"exited with {exit_code}, see its stderr"
    raise RuntimeError(f"the forked child has {problem}: start the state machine's threads and connections in open")


def search_points(crash: Callable[[int], tuple[bool, str]]) -> None:
    """Calls ``crash`` with enough points to find each stretch of a function in which a crash leaves an invalid state.

    A function may have thousands of points, but it moves from one valid state to the next, and does not return to an
    earlier one. An invalid state therefore lies between two different valid ones, where a bisection must meet it.

    Args:
        crash: Takes a point, and returns the result of :func:`run_until` and a name for the state that the child has
            left. It raises an exception for an invalid state.
    """

    def bisect(low: int, at_low: str, high: int, at_high: str) -> None:
        if at_low != at_high and high - low > 1:
            middle = (low + high) // 2
            _, at_middle = crash(middle)
            bisect(low, at_low, middle, at_middle)
            bisect(middle, at_middle, high, at_high)

    low = 1
    was_killed, at_low = crash(low)
    while was_killed:  # The number of points is unknown, so go on until the function finishes.
        high = low * 8
        was_killed, at_high = crash(high)
        bisect(low, at_low, high, at_high)
        low, at_low = high, at_high
