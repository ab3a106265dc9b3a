"""Tests a new version of a class against the calls that a cluster has recorded."""

import time
import warnings
from collections.abc import Callable
from datetime import datetime
from functools import partial
from os import PathLike

from pyraft_lite.objects.connection import InMemory
from pyraft_lite.objects.memory import MemoryClient
from pyraft_lite.objects.replay.advice import USE_GATE
from pyraft_lite.objects.replay.plan import make_plan
from pyraft_lite.objects.replay.report import NEW_FIELD, RecordedCall, ReplayReport
from pyraft_lite.objects.replicated import Replicated


def check_replay(
    kind: type[Replicated],
    history: str | PathLike[str],
    *,
    since: int | datetime | str | None = None,
    skip: Callable[[RecordedCall], object] | None = None,
    restore: str | PathLike[str] | None = None,
) -> ReplayReport:
    """Checks that a class reproduces the outcome of each recorded call, and the state of the cluster.

    Fields that this version has added do not count. Any other field that cannot be compared causes a warning.

    Args:
        kind: The new version of the replicated class.
        history: A file written by ``raftadmin backup --history``.
        since: The replay starts at the last base before this log index or time. The default is the oldest base.
        skip: Receives each call after ``since``, and returns True if it must not run. If that call changed the state
            of the cluster, the check fails, so pass a ``since`` at a later base instead.
        restore: A backup of the same cluster, at which the replay starts instead of at a base. To test a version that
            deletes a command, pass one from after the last call of that command.

    Raises:
        AssertionError: The class behaves differently or cannot load the newest snapshot, or the history has no calls.
            The message starts with the first call whose outcome has changed, if there is one.
        RaftError: The history is corrupt, or the class cannot load the base or decode a call, or a call that a node
            has interrupted still does not finish.
    """
    __tracebackhide__ = True
    plan = make_plan(history, restore, since, None, skip, is_check=True)
    memory = InMemory(kind, partial(MemoryClient, kind, time.time, restore, plan))
    with memory:
        report = memory.report
    if report.changes:
        raise AssertionError(f"a call behaves differently: {report.changes[0]}\n{report}\n{USE_GATE}")
    if report.difference:
        raise AssertionError(f"{report.difference}\n{report}\n{USE_GATE}")
    if report.load_error:
        raise AssertionError(f"a node of this version could not start: {report.load_error}\n{report}")
    if not report.commands:
        raise AssertionError(f"{history} has no calls to replay\n{report}")
    for name, reason in report.not_compared.items():
        if reason != NEW_FIELD:
            warnings.warn(f"the replay has not compared the field {name}: {reason}", RuntimeWarning, stacklevel=2)
    return report
