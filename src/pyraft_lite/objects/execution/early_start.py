"""Rejects a node that would start before the program has defined all that its commands use.

The node replays its log at once. A command that then raised NameError would lose its effect, without any caller to
notice. The first start has no log, so only a later crash would reveal the mistake.
"""

import dis
import inspect
import sys
from collections.abc import Iterator
from itertools import pairwise
from traceback import walk_stack
from types import FrameType

from pyraft_lite.objects.execution.call_graph import code_of, reachable
from pyraft_lite.objects.methods import methods_of


def check_definitions(kind: type) -> None:
    """Raises RuntimeError if a command uses a global that a module on the caller's stack has yet to define."""
    modules = [frame for frame, _ in walk_stack(inspect.currentframe()) if frame.f_code.co_name == "<module>"]
    pending = {(id(frame.f_globals), name) for frame in modules for name in _defined_later(frame)}
    for method in methods_of(kind).values():
        for function, _, _ in reachable(kind, method.function) if method.is_command else ():
            for step in (each for code in code_of(function.__code__) for each in dis.get_instructions(code)):
                if step.opname == "LOAD_GLOBAL" and (id(function.__globals__), step.argval) in pending:
                    raise RuntimeError(
                        f"the command {method.name} uses {step.argval}, which {function.__module__} defines only after "
                        "the node has started to replay its commands: move open() below that definition"
                    )


def _defined_later(module: FrameType) -> Iterator[str]:
    """Yields the globals that the rest of a module assigns, except by importing the same object again."""
    steps = (each for each in dis.get_instructions(module.f_code) if each.opname != "EXTENDED_ARG")
    source = None
    for previous, step in pairwise(steps):
        imported = None
        if previous.opname == "IMPORT_NAME":
            source = sys.modules.get(previous.argval)
            imported = source and sys.modules.get(previous.argval.partition(".")[0])
        elif previous.opname == "IMPORT_FROM":
            imported = inspect.getattr_static(source, previous.argval, None)
        is_pending = step.opname in ("STORE_NAME", "STORE_GLOBAL") and step.offset > module.f_lasti
        if is_pending and (imported is None or imported is not module.f_globals.get(step.argval)):
            yield step.argval
