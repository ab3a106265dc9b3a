"""Rejects a node that would start before the program has defined all that its commands use.

The node replays its log at once. A command that then raised NameError would lose its effect, without any caller to
notice. The first start has no log, so only a later crash would reveal the mistake.
"""

import inspect
import sys
from collections.abc import Iterator
from traceback import walk_stack
from types import FunctionType

from pyraft_lite.objects.bytecode import Access, Assignment, pending_assignments, traits_of
from pyraft_lite.objects.execution.call_graph import reachable
from pyraft_lite.objects.methods import Method, methods_of


def check_definitions(kind: type) -> None:
    """Raises RuntimeError if a command uses a global that a module on the caller's stack has yet to define."""
    pending = _pending_globals()
    for method in methods_of(kind).values():
        if not method.is_command:
            continue
        for function, name in _globals_read_by(kind, method):
            if (id(function.__globals__), name) in pending:
                raise RuntimeError(
                    f"the command {method.name} uses {name}, which {function.__module__} defines only after "
                    "the node has started to replay its commands: move open() below that definition"
                )


def _globals_read_by(kind: type, method: Method) -> Iterator[tuple[FunctionType, str]]:
    """Yields the globals that a method and its helpers read, each after the function that reads it."""
    for function, _, _ in reachable(kind, method.function):
        for use in traits_of(function).name_uses:
            if use.access is Access.READ_GLOBAL:
                yield function, use.name


def _pending_globals() -> set[tuple[int, str]]:
    """Returns the globals that the modules on the stack have yet to assign, each after the id of its namespace."""
    pending = set()
    for frame, _ in walk_stack(inspect.currentframe()):
        if frame.f_code.co_name != "<module>":
            continue
        for assignment in pending_assignments(frame):
            imported = _imported_by(assignment)
            is_imported_again = imported is not None and imported is frame.f_globals.get(assignment.name)
            if not is_imported_again:
                pending.add((id(frame.f_globals), assignment.name))
    return pending


def _imported_by(assignment: Assignment) -> object:
    """Returns the object that an import will assign; None for other statements, and if it is not loaded yet."""
    if assignment.module is None:
        return None
    module = sys.modules.get(assignment.module)
    if assignment.member is not None:
        return inspect.getattr_static(module, assignment.member, None)
    if module is None:
        return None
    package = assignment.module.partition(".")[0]  # ``import a.b`` assigns ``a``.
    return sys.modules.get(package)
