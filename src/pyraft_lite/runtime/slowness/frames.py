"""Names the application's code for the log, without its source or its values."""

import os
import sys
from contextlib import suppress
from functools import partial
from inspect import unwrap
from traceback import walk_stack
from types import CodeType, FunctionType, MethodType
from typing import Any

_LIBRARIES = {*sys.stdlib_module_names, "click", "grpc", "grpc_lite", "pyraft_lite", "sqlalchemy"}
"""By name, not by path: the application may be installed in ``site-packages`` too."""

MAX_FRAMES = 16


def name_of(function: Any) -> str:
    """Returns a text such as ``reprice at server.py:12``. It never uses ``repr``, which shows a partial's arguments.

    It also takes a name, or a pair of a function and its arguments. A function among those is named too, since many
    applications pass each of theirs through one helper.
    """
    if isinstance(function, str):
        return function
    function, arguments = function if type(function) is tuple else (function, ())
    with suppress(Exception):  # It is written in C, or an object with its own ``__getattr__``.
        while isinstance(function := unwrap(function), partial):
            function, arguments = function.func, (*function.args, *arguments, *function.keywords.values())
        code = function.__code__ if hasattr(function, "__code__") else function.__call__.__code__
        name = _place(code, code.co_firstlineno)
        passed = [each for each in arguments if type(each) in (FunctionType, MethodType, partial)]
        return f"{name} > {name_of(passed[0])}" if passed else name
    return type(function).__name__


def stack_of(thread: int) -> str:
    """Returns the application's frames on a thread, the outermost first. Of too many, it omits the middle ones."""
    innermost = sys._current_frames().get(thread)
    if innermost is None:
        return ""
    places = []
    for frame, line in walk_stack(innermost):
        package = str(frame.f_globals.get("__name__")).partition(".")[0]
        if frame is innermost or package not in _LIBRARIES:  # Even a library's innermost frame shows what blocks.
            places.append(_place(frame.f_code, line))
    if len(places) > MAX_FRAMES:
        places[MAX_FRAMES // 2 : -MAX_FRAMES // 2] = ["..."]
    return " > ".join(reversed(places))


def _place(code: CodeType, line: int) -> str:
    return f"{code.co_qualname.replace('.<locals>', '')} at {os.path.basename(code.co_filename)}:{line}"
