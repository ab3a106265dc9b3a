"""Large values are converted while the garbage collector is paused."""

from pyraft_lite.objects.codec.calls.large import without_collections
from tests.objects.codec.calls.test_collector_pause import check_overlapping_pauses, setting

__all__ = ["setting"]  # A fixture.


def test_a_conversion_does_not_end_the_pause_of_another_thread(setting):
    check_overlapping_pauses(without_collections, setting)
