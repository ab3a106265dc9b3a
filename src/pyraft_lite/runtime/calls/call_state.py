"""The record of the gRPC call that the current task serves. Only ``node/services`` updates it."""

from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any

from pyraft_lite.core.errors import RaftError
from pyraft_lite.runtime.calls.operations import OperationToken


class Run:
    """One start of a call on this node, which the gate waits for."""

    is_superseded = False  # It has failed for lack of leadership, and a second start is under way.


class ProposalCount:
    """Counts the commands that may take effect: all that were proposed, except those that were rejected."""

    def __init__(self) -> None:
        self.commands = 0

    def add(self, token: OperationToken) -> None:
        """Counts the commands of a token that is about to be proposed."""
        self.commands += token.count
        on_done = token.on_done

        def report(outcome: object) -> None:
            if isinstance(outcome, RaftError) and outcome.had_no_effect:
                self.commands -= 1
            return on_done(outcome)  # It may be a coroutine, which the token runs.

        token.on_done = report


@dataclass(slots=True)  # Every call may create one, and a frozen class or a named tuple takes twice as long.
class CallState:
    """It is replaced, never modified, so a subtask cannot affect a later start of its call or method."""

    run: Run | None = None  # Since the gate, if the service forwards this method.
    proposals: ProposalCount | None = None  # Since the start of an unrepeatable method.
    used_ids: Any = None  # With a SqliteFSM, the ``UsedIds`` of the interceptors, and then of the method.


current_state: ContextVar[CallState] = ContextVar("current_state", default=CallState())  # noqa: B039


def update_state(*, run: Run | None = None, proposals: ProposalCount | None = None, used_ids: Any = None) -> None:
    """Replaces the given parts of the record, for the current task and its future subtasks."""
    old = current_state.get()
    current_state.set(CallState(run or old.run, proposals or old.proposals, used_ids or old.used_ids))


def is_superseded() -> bool:
    """Returns whether the current task must not write, even if this node has been elected meanwhile.

    A task of ``asyncio.gather`` outlives the failure of its method, and the second start would double its write.
    """
    run = current_state.get().run
    return run is not None and run.is_superseded
