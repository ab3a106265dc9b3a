"""The id of a recovered cluster (R25)."""

import re
from random import Random

from pyraft_lite.core.configuration import Configuration, Server, Suffrage
from pyraft_lite.core.entry import Position
from pyraft_lite.core.messages import SnapshotMeta
from pyraft_lite.core.recovery import (
    TERM_JUMP,
    Recovery,
    begin_recovery,
    have_same_origin,
    recovered_id,
    recovered_term,
    restored_id,
    restored_index,
)

A, B, C = (Server(name, f"{name}:1") for name in "abc")


def new_id(cluster_id: str, *members: Server, seed: int = 1) -> str:
    return recovered_id(cluster_id, Configuration(members), Random(seed))


def test_all_listed_nodes_compute_the_same_id_which_names_the_old_one() -> None:
    found = new_id("prod-eu", A, B)
    assert re.fullmatch("prod-eu-[0-9a-f]{8}", found)
    assert found == new_id("prod-eu", B, A, seed=2)


def test_another_cluster_or_list_has_another_id() -> None:
    lists = [(A, B), (A, C), (A, B, C), (A, Server("b", "b:2")), (A, Server("b", "b:1", Suffrage.NONVOTER))]
    ids = [new_id(cluster_id, *members) for cluster_id in ("one", "two", "") for members in lists]
    assert len({*ids}) == len(ids)


def test_repeated_recoveries_change_the_id_but_not_its_length() -> None:
    ids = ["one"]
    for _ in range(50):
        ids.append(new_id(ids[-1], A, B))
    assert len({*ids}) == 51
    assert {len(each) for each in ids[1:]} == {len("one-12345678")}


def test_a_node_that_is_listed_alone_gets_a_random_id() -> None:
    assert new_id("one", A, seed=1) != new_id("one", A, seed=2)


def test_a_cluster_without_an_id_gets_one() -> None:
    for members in ((A,), (A, B)):
        assert re.fullmatch("[0-9a-f]{8}", new_id("", *members))


def test_a_recovery_continues_until_an_entry_is_appended() -> None:
    first = begin_recovery(None, Position(7, 2), "one")
    assert first == Recovery(Position(7, 2), "one")
    assert begin_recovery(first, Position(7, 2), "one-12345678") == first
    for end in (Position(8, 2), Position(7, 3)):
        assert begin_recovery(first, end, "one-12345678") == Recovery(end, "one-12345678")


def test_the_term_jumps_once_in_each_recovery():
    first = recovered_term(7, last_term=3, is_repeated=False)
    assert first == 7 + TERM_JUMP
    assert recovered_term(first, last_term=3, is_repeated=True) == first


def test_only_clusters_with_one_first_id_have_the_same_origin():
    assert have_same_origin("ours", "ours-0123abcd")
    assert not have_same_origin("ours-0123abcd", "theirs-0123abcd")
    assert not have_same_origin("", "")


def test_a_restored_cluster_names_the_first_one_and_the_backup() -> None:
    def restored(cluster_id: str, backup: str = "2-10-1") -> str:
        return restored_id(SnapshotMeta(backup, 10, 2, Configuration((A,), cluster_id), 1, 100))

    first = restored("prod-eu")
    assert re.fullmatch("prod-eu-[0-9a-f]{8}", first)
    assert restored(f"{first}-12345678") == first
    assert restored("prod-eu", "2-11-1") != first
    assert re.fullmatch("[0-9a-f]{8}", restored(""))


def test_each_restore_is_ahead_of_all_earlier_indexes() -> None:
    """Clusters append up to 100,000 entries a second, and any earlier backup may be restored."""
    for seed in range(200):
        random, now, index, backups = Random(seed), 1_800_000_000.0, 1, []
        for _ in range(20):
            seconds = random.choice((0.01, 5, 86_400, 10**8))
            backups.append(index + random.randint(0, int(seconds * 100_000)))
            now, index = now + seconds, index + int(seconds * 100_000)
            start = restored_index(SnapshotMeta("", random.choice(backups), 2, Configuration(), 1, 0), now)
            assert index < start < 2**53
            index = start


def test_a_restore_with_a_wrong_clock_still_jumps_and_stays_exact() -> None:
    backup = SnapshotMeta("", 1_800_000_000_000_000, 2, Configuration(), 1, 0)
    for unix_time in (0.0, 1_700_000_000.0, 10.0**12):
        assert backup.index + 10**12 < restored_index(backup, unix_time) < 2**53 - 10**15
