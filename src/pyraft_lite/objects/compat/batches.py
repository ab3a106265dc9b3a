"""The outcomes of a batch of commands, as clients up to 0.11 decode them."""

from collections.abc import Sequence

from grpc_lite.server.interface import CallContext
from pyraft_lite.objects.messages import REPORT_EFFECTS, Failure, Outcome


def knows_effects(context: CallContext | None) -> bool:
    """Returns whether the caller decodes a whole ``Failure``. ``context`` is None for a client in this process."""
    return context is None or any(name == REPORT_EFFECTS for name, _ in context.invocation_metadata() or ())


def for_caller(outcomes: Sequence[Outcome], context: CallContext | None) -> Sequence[Outcome | tuple[int, str]]:
    """Returns the outcomes in a form that the caller decodes."""
    if knows_effects(context):
        return outcomes
    legacy: list[Outcome | tuple[int, str]] = []
    for outcome in outcomes:
        if isinstance(outcome, Failure):
            legacy.append((outcome.code, outcome.details))
        else:
            legacy.append(outcome)
    return legacy
