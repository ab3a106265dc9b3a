"""Each message that names a command of raftadmin has a test that follows it."""

import ast
import re
from pathlib import Path

from pyraft_lite.admin.raftadmin import SERVICE, command_name
from tests.admin import test_backup, test_entrance, test_no_effect, test_raftadmin, test_verify
from tests.advice import test_commands, test_loopback, test_suggestions
from tests.e2e import test_first_run, test_secret
from tests.sqlite.recovery import test_commands as test_recovery
from tests.stories import test_moves

SOURCES = Path(__file__).parents[2] / "src"
CLASS_SOURCES = {*(SOURCES / "pyraft_lite/objects").rglob("*.py")}
"""tests/objects/advice has the registry for these files."""

TESTS = {
    ("tls_secret.py", "FILE secret"): test_secret.test_a_caller_without_the_secret_reaches_no_rpc,
    ("backup.py", "suggest('snapshot'"): test_commands.test_a_snapshot_replaces_the_backup_that_a_node_cannot_send,
    ("check.py", "is in use"): test_backup.test_check_says_what_there_is_and_changes_nothing,
    ("extract.py", "NODES backup"): test_commands.test_an_extracted_state_forms_a_new_cluster,
    ("follower.py", "add_voter"): test_commands.test_the_log_adds_an_empty_node,
    ("formation.py", "suggest("): test_moves.test_a_node_that_moved_without_its_disk_prints_the_command,
    ("hints.py", "get_configuration"): test_first_run.test_a_change_with_a_wrong_index_succeeds_with_the_latest,
    ("loopback.py", "suggest("): test_loopback.test_the_status_fails_if_peers_have_formed_such_a_cluster,
    ("membership_changes.py", "remove_server"): test_moves.test_the_leader_names_the_member_that_blocks_an_address,
    ("start.py", "add_voter"): test_moves.test_a_moved_node_without_a_list_prints_the_command,
    ("start.py", "bootstrap flag"): test_first_run.test_a_second_bootstrapped_node_is_told_to_move_its_own_directory,
    ("start.py", "demote_voter"): test_moves.test_a_node_joins_without_a_vote_and_says_when_it_has_one,
    ("no_effect.py", "run: "): test_no_effect.test_the_remark_names_a_command_that_has_the_effect,
    ("no_effect.py", "suggest("): test_no_effect.test_the_remark_names_a_command_that_has_the_effect,
    ("raftadmin.py", "suggest('await'"): test_raftadmin.test_after_a_timeout_the_outcome_can_be_asked_for,
    ("backup.py", "suggest('backup'"): test_entrance.test_status_verify_and_a_stale_backup_work,
    ("verify.py", "suggest("): test_verify.test_verify_under_a_leader_without_checks_advises_a_transfer_that_works,
    ("hammer.py", "suggest("): test_suggestions.test_a_suggestion_is_quoted_and_repeats_the_tls_flags,
    ("hints.py", "suggest("): test_suggestions.test_a_suggestion_is_quoted_and_repeats_the_tls_flags,
    ("raftadmin.py", "--help"): test_first_run.test_the_help_of_raftadmin_lists_every_command,
    ("positions.py", "FILE check"): test_commands.test_check_lists_the_entries_that_a_replay_can_reach,
    ("recovery.py", "backup --history"): test_recovery.test_log_omits_what_was_rolled_back,
    ("replayer.py", "NODES log"): test_recovery.test_the_history_of_a_class_is_rejected_before_any_output,
    ("verdict.py", "add_voter"): test_commands.test_the_status_adds_an_empty_node_and_a_removed_one,
}
"""The tests by file and part of the message."""

USAGE = re.compile(r"Usage: |^raftadmin (TARGET|FILE) \w+$|^f'raftadmin TARGET \{command\}'$")

# Other commands, such as "state" and "leader", are ordinary words. They count only after "raftadmin".
COMMANDS = [name for name in map(command_name, SERVICE.methods) if "_" in name and not name.endswith("_index")]
NAMES_COMMAND = re.compile(rf"suggest\(|raftadmin [-<{{A-Z]|(with|run) raftadmin|(?<![\w.{{])({'|'.join(COMMANDS)})\b")


def texts(node):
    """Yields the strings in a syntax tree, except for docstrings, and the calls that build a command."""
    is_suggestion = isinstance(node, ast.Call) and ast.unparse(node.func).endswith("suggest")
    if isinstance(node, ast.JoinedStr) or is_suggestion:
        yield ast.unparse(node)
    elif isinstance(node, ast.Constant) and isinstance(node.value, str):
        yield node.value
    elif not (isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)):
        for child in ast.iter_child_nodes(node):
            yield from texts(child)


def assert_advice_has_tests(files, tests):
    advice = [
        (file.name, text)
        for file in files
        if {"pb", "sim"}.isdisjoint(file.relative_to(SOURCES).parts)
        if file.name not in ("suggestions.py", "entrance.py")  # They build the commands of all others.
        if any(word in file.read_text() for word in ("raftadmin", "suggest(", *COMMANDS))  # Parsing is slow.
        for text in texts(ast.parse(file.read_text()))
        if " " in text and NAMES_COMMAND.search(text) and not USAGE.search(text)
    ]
    keys = {each: [key for key in tests if key[0] == each[0] and key[1] in each[1]] for each in advice}
    assert not [each for each in advice if not keys[each]], "write a test that runs this advice, and add it to TESTS"
    assert {key for found in keys.values() for key in found} == tests.keys(), "remove outdated entries from TESTS"


def test_each_advised_command_has_a_test():
    assert_advice_has_tests({*SOURCES.rglob("*.py")} - CLASS_SOURCES, TESTS)


def test_no_message_advises_emptying_a_node_without_saving_it():
    discards = re.compile(r"empty (its|their|one of)|start [\w ]+ (empty\b(?! nodes)|with (an )?empty dir)")
    advising = [
        (file.name, ast.unparse(function))
        for file in SOURCES.rglob("*.py")
        if {"sim", "testing"}.isdisjoint(file.relative_to(SOURCES).parts) and discards.search(file.read_text())
        for function in ast.walk(ast.parse(file.read_text()))
        if isinstance(function, ast.FunctionDef | ast.AsyncFunctionDef) and any(map(discards.search, texts(function)))
    ]
    assert len(advising) > 5
    assert [name for name, code in advising if not re.search("SAVE_FIRST|_cannot_join", code)] == []
