"""Each message of replicated classes that names a command of raftadmin has a test that follows it."""

from tests.advice.test_registry import CLASS_SOURCES, assert_advice_has_tests
from tests.objects.replay import test_interrupted_replay, test_recorder
from tests.sqlite.recovery import test_commands as test_recovery

TESTS = {
    ("advice.py", "FILE check"): test_interrupted_replay.test_a_later_base_avoids_the_call,
    ("machine.py", "FILE check"): test_interrupted_replay.test_a_later_base_avoids_the_call,
    ("inspection.py", "FILE log"): test_recovery.test_log_omits_what_was_rolled_back,
    ("run.py", "ADDRESS backup FILE --history --stale"): test_recorder.test_a_stale_export_takes_the_named_node,
}
"""The tests by file and part of the message."""


def test_each_advised_command_has_a_test():
    assert_advice_has_tests(CLASS_SOURCES, TESTS)
