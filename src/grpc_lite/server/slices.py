"""Chooses the length of the pacer's slices.

A job that computes and yields takes its share of every turn of the event loop, so a backlog needs longer slices to keep
up beside it. But the later steps of the calls fill turns too, and grow with each slice. So a slice has two limits:

* The other work. A *probe* measures it: no call starts until the last ones have finished, and a few turns have passed.
* The time that is left in a heartbeat's cycle. A *trial* watches the turns until the calls of one slice have finished,
  so that their whole cost has shown before the slice grows.
"""

import asyncio
from collections import deque
from dataclasses import dataclass, field
from math import inf
from typing import Any

from grpc_lite import system

SLICE = 0.02
"""Seconds of a turn after which further calls wait, unless other work fills the event loop."""

BREAK = 0.001
"""Seconds between two full slices. A heartbeat takes several turns, and would otherwise meet a slice in each."""

CYCLE_TURNS, CYCLE_SHARE = 5, 0.8
"""The turns from one heartbeat to the next, and the part of the timeout that they may take together."""

LONGEST_TIMEOUT = 1.0
"""Longer timeouts allow no longer slices, since clients would still abandon a silent server."""

STARTS_PER_CYCLE, LATER_STEPS_PER_CYCLE = 2, 3
"""A cycle meets two slices. It may meet the later steps of more, since timers and commits release calls together."""

GROWTH, GROWTH_AFTER_PROBE = 1.25, 4.0
"""The largest ratios of a slice to the previous one."""

BUSY_TURN = SLICE / 4
"""If no turn takes so long for the length of a slice, the event loop is idle."""

LONGEST_TRIAL = 2.0
"""Seconds after which calls count as finished. They may be streams, or the job itself."""

PROBE_TURNS, PROBE_SHARE = 2, 0.03
"""The turns of other work that a probe measures, and the part of the time for which probes may hold calls back."""


@dataclass
class _Trial:
    """``later_turns`` are the busy ones among ``turns`` after the calls have finished."""

    calls: list[asyncio.Task[Any]]
    started_at: float
    is_probe: bool
    has_finished: bool = False
    turns: list[float] = field(default_factory=list)
    later_turns: list[float] = field(default_factory=list)


class SliceLength:
    """Measures the turns from a full slice until the event loop is idle.

    Attributes:
        seconds: The length of a backlog's next slice.
        timeout: The heartbeat timeout or a shorter lease, in seconds.
    """

    def __init__(self) -> None:
        self.seconds = SLICE
        self.timeout = LONGEST_TIMEOUT
        self._other_work = 0.0  # Per turn.
        self._recent_turns = deque[float](maxlen=CYCLE_TURNS - 1)
        self._trial: _Trial | None = None
        self._is_measuring = False
        self._probe_at = -inf

    @property
    def is_probing(self) -> bool:
        return self._trial is not None and self._trial.is_probe

    def note_full_slice(self, calls: list[asyncio.Task[Any]], gap: float) -> None:
        """Takes the calls that a slice has started, and the seconds between it and the previous one."""
        now = system.monotonic()
        if gap > SLICE and now > self._probe_at:
            self._trial = _Trial(calls, now, is_probe=True)
        elif self._trial is None and self._other_work:
            self._trial = _Trial(calls, now, is_probe=False, turns=list(self._recent_turns))
        if self._trial is not None and not self._is_measuring:
            self._is_measuring = True
            asyncio.get_running_loop().call_soon(self._note_turn, now, now)

    def _note_turn(self, started_at: float, busy_at: float) -> None:
        loop, now = asyncio.get_running_loop(), system.monotonic()
        turn = now - started_at
        self._recent_turns.append(turn)
        if self._trial is not None:
            self._continue_trial(self._trial, turn, now)
        if turn > BUSY_TURN:
            loop.call_soon(self._note_turn, now, now)
        elif now < busy_at + SLICE:
            loop.call_later(BREAK, self._note_turn, now, busy_at)
        else:
            self._probe_at = min(self._probe_at, now + SLICE / PROBE_SHARE)  # A job may start at any time.
            self.seconds, self._other_work = SLICE, 0.0
            self._trial, self._is_measuring = None, False

    def _continue_trial(self, trial: _Trial, turn: float, now: float) -> None:
        trial.turns.append(turn)
        if trial.has_finished and turn > BUSY_TURN:
            trial.later_turns.append(turn)
        duration = now - trial.started_at
        trial.has_finished = duration > LONGEST_TRIAL or all(each.done() for each in trial.calls)
        if trial.is_probe:
            self._probe_at = now + duration / PROBE_SHARE
            if len(trial.later_turns) == PROBE_TURNS:
                self._other_work = max(trial.later_turns)
                self._adapt(trial)
        elif trial.later_turns:
            self._adapt(trial)

    def _adapt(self, trial: _Trial) -> None:
        """Gives the calls as much of a cycle as the other work takes, if the timeout leaves that much."""
        self._trial = None
        other_work = CYCLE_TURNS * self._other_work
        allowed = min(other_work, CYCLE_SHARE * self.timeout - other_work)
        starts = STARTS_PER_CYCLE * self.seconds
        if trial.is_probe:  # It has seen no starts, and the later steps of one slice.
            used = starts + LATER_STEPS_PER_CYCLE * _longest_cycle(trial.turns, beyond=min(trial.turns))
        else:
            used = max(starts, _longest_cycle(trial.turns, beyond=self._other_work))
        knows_cost = trial.is_probe and all(each.done() for each in trial.calls)
        factor = min(allowed / used, GROWTH_AFTER_PROBE if knows_cost else GROWTH)
        self.seconds = max(SLICE, factor * self.seconds)


def _longest_cycle(turns: list[float], beyond: float) -> float:
    """Returns the most seconds by which the turns of a cycle together exceed ``beyond`` each."""
    excess = [max(turn - beyond, 0) for turn in turns]
    return max(sum(excess[first : first + CYCLE_TURNS]) for first in range(len(excess)))
