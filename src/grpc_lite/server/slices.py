"""Chooses the length of the pacer's slices.

A job that computes and yields takes its share of every turn of the event loop, so a backlog needs longer slices to keep
up beside it. But the later steps of the calls fill turns too, and grow with each slice. So a slice has two limits:

* The other work. A *probe* measures it: for a moment, no call starts, so that the last ones finish.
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

CYCLE_TURNS, CYCLE_SHARE = 5, 0.82
"""The turns from one heartbeat to the next, and the part of the timeout that they may take together."""

LONGEST_TIMEOUT = 1.0
"""Longer timeouts allow no longer slices, since clients would still abandon a silent server."""

STARTS_PER_CYCLE, LATER_STEPS_PER_CYCLE = 2, 3
"""A cycle meets two slices. It may meet the later steps of more, since timers and commits release calls together."""

GROWTH, GROWTH_AFTER_PROBE = 1.25, 4.0
"""The largest ratios of a slice to the previous one."""

BUSY_TURN, IDLE_TIME = SLICE / 4, 2 * SLICE
"""If no turn takes the first number of seconds for the second, the event loop is idle."""

LONGEST_TRIAL, LONGEST_PROBE = 2.0, 0.4
"""Seconds for which each waits for its calls, which may be long polls, streams, or the job itself."""

FINISHED_SHARE = 0.75
"""A trial does not wait for the slowest of its calls."""

PROBE_TURNS, PROBE_SHARE = 2, 0.05
"""The busy turns of other work that a probe measures, and the part of the time for which probes may hold calls back."""


@dataclass
class _Trial:
    """``later_turns`` are those among ``turns`` after the calls have finished."""

    calls: list[asyncio.Task[Any]]
    started_at: float
    is_probe: bool
    holds_calls: bool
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
        self._other_step = self._other_work = 0.0  # In a turn, and in a cycle.
        self._recent_turns = deque[float](maxlen=CYCLE_TURNS - 1)
        self._trial: _Trial | None = None
        self._is_measuring = False
        self._probe_at = -inf

    @property
    def holds_calls(self) -> bool:
        return self._trial is not None and self._trial.holds_calls

    def note_full_slice(self, calls: list[asyncio.Task[Any]], gap: float, waiting: int) -> None:
        """Takes the calls that a slice has started, the seconds since the previous one, and the size of the backlog."""
        if self._trial is not None:
            return
        now = system.monotonic()
        outlasts_probe = waiting / len(calls) * (gap + self.seconds) > LONGEST_PROBE
        if gap > max(SLICE, self._other_work) and now > self._probe_at and outlasts_probe:
            self._trial = _Trial(calls, now, is_probe=True, holds_calls=True)
        elif self._other_work:
            self._trial = _Trial(calls, now, is_probe=False, holds_calls=False, turns=list(self._recent_turns))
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
        elif now < busy_at + IDLE_TIME:
            loop.call_later(BREAK, self._note_turn, now, busy_at)
        else:
            self._probe_at = min(self._probe_at, now + IDLE_TIME / PROBE_SHARE)  # A job may start at any time.
            self.seconds, self._other_step, self._other_work = SLICE, 0.0, 0.0
            self._trial, self._is_measuring = None, False

    def _continue_trial(self, trial: _Trial, turn: float, now: float) -> None:
        trial.turns.append(turn)
        if trial.has_finished:
            trial.later_turns.append(turn)
        else:
            trial.has_finished = sum(each.done() for each in trial.calls) >= FINISHED_SHARE * len(trial.calls)
        duration = now - trial.started_at
        if trial.holds_calls:
            self._probe_at = now + duration / PROBE_SHARE
            trial.holds_calls = trial.has_finished or duration < LONGEST_PROBE
            is_over = sum(each > BUSY_TURN for each in trial.later_turns) == PROBE_TURNS
        else:
            is_over = bool(trial.later_turns) or duration > LONGEST_TRIAL
        if is_over:
            self._trial = None
            if trial.is_probe:
                self._note_other_work(trial)
            self._adapt(trial)

    def _note_other_work(self, probe: _Trial) -> None:
        """Without turns that were free of the calls, only the work that is in every turn counts."""
        self._other_step = max(probe.later_turns) if probe.holds_calls else min(probe.turns)
        does_pause = min(probe.turns) <= BUSY_TURN  # It then misses at least every other turn.
        self._other_work = self._other_step * (CYCLE_TURNS / 2 if does_pause else CYCLE_TURNS)

    def _adapt(self, trial: _Trial) -> None:
        """Gives the calls as much of a cycle as the other work takes, if the timeout leaves that much."""
        allowed = min(self._other_work, CYCLE_SHARE * self.timeout - self._other_work)
        starts = STARTS_PER_CYCLE * self.seconds
        if trial.holds_calls:  # It has seen no starts, and the later steps of one slice.
            used = starts + LATER_STEPS_PER_CYCLE * _longest_cycle(trial.turns, beyond=min(trial.turns))
        else:
            measured = _longest_cycle(trial.turns, beyond=self._other_step)
            used = starts + LATER_STEPS_PER_CYCLE / STARTS_PER_CYCLE * max(measured - starts, 0)
        knows_cost = trial.is_probe and trial.has_finished
        factor = min(allowed / used, GROWTH_AFTER_PROBE if knows_cost else GROWTH)
        self.seconds = max(SLICE, factor * self.seconds)


def _longest_cycle(turns: list[float], beyond: float) -> float:
    """Returns the most seconds by which the turns of a cycle together exceed ``beyond`` each."""
    excess = [max(turn - beyond, 0) for turn in turns]
    return max(sum(excess[first : first + CYCLE_TURNS]) for first in range(len(excess)))
