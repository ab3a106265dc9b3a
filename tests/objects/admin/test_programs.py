"""The commands and flags for classes follow the conventions that tests/admin checks for all others."""

import sys

import pytest

from examples.classes.counter import Counter
from pyraft_lite.testing import LocalCluster
from tests.admin.test_apply_log import assert_nonsense_gives_a_warning
from tests.admin.test_start import CLASS_COMMANDS, assert_prints
from tests.admin.test_stdout import assert_rejects_the_dash, assert_reports_a_full_disk
from tests.support.platforms import needs_linux

SERVE = "from pyraft_lite import serve; from pyraft_lite.store import Store; serve(Store)"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with LocalCluster(Counter, tmp_path_factory.mktemp("cluster"), size=1) as cluster:
        yield cluster


def test_each_command_works_with_lazy_imports(cluster):
    cases = [("methods", "add"), ("call add amount=7", "7"), ("dump", "7"), ("log", "add")]
    assert {command.split()[0] for command, _ in cases} >= CLASS_COMMANDS
    for command, expected in cases:
        assert_prints(cluster.addresses, command, expected)


@needs_linux("/dev/full")
def test_the_commands_report_an_unwritable_stdout(cluster):
    for command in ("methods", "dump"):
        assert_reports_a_full_disk(cluster, command)


def test_the_data_directory_rejects_a_dash(tmp_path):
    assert_rejects_the_dash([sys.executable, "-c", SERVE, "localhost:1", "--data=-"], tmp_path)


def test_a_malformed_command_of_apply_log_is_a_warning(tmp_path):
    assert_nonsense_gives_a_warning(Counter, tmp_path, "ValueError: malformed command")
