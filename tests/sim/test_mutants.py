"""The simulator finds known bugs. ``scripts/simulate --mutants`` tries them all."""

import pytest

from pyraft_lite.core import RawNode
from tests.sim.mutants import MUTANTS, Mutant, election

QUICK = [
    "vote_leaves_before_it_is_durable",
    "own_write_counts_before_it_is_durable",
    "a_follower_believes_the_commit_index",
    "duplicates_truncate",
    "changes_do_not_wait_for_each_other",
    "a_read_before_the_no_op_commits",
    "compaction_beyond_the_snapshot",
    "a_transfer_blocks_the_next_leadership",
]
"""Bugs of each kind that few seeds reveal."""


def test_each_mutant_has_a_description_and_names_the_rules_it_breaks() -> None:
    for mutant in MUTANTS.values():
        assert mutant.what
        assert mutant.rules


@pytest.mark.parametrize("mutant", [MUTANTS[name] for name in QUICK], ids=lambda mutant: mutant.name)
def test_a_known_bug_is_found(mutant: Mutant) -> None:
    with mutant.put_back():
        assert any(map(mutant.is_shown_by, range(mutant.budget)))


def test_an_error_in_a_mutant_does_not_count_as_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(election, "HardState", "no class")
    mutant = MUTANTS["vote_is_not_stored"]
    with mutant.put_back(), pytest.raises(TypeError):
        mutant.is_shown_by(0)


def test_a_mutant_with_an_outdated_signature_is_no_find(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(RawNode, "respond", lambda core: None)
    with pytest.raises(TypeError):
        MUTANTS["vote_is_not_stored"].is_shown_by(0)
