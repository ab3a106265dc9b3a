"""A backup rejects a diverged source, and warns if its source should have been found equal, but was not."""

import pytest

from pyraft_lite import RaftError
from pyraft_lite.admin import backup
from pyraft_lite.admin.entrance import Target
from pyraft_lite.pb.private.raft_status_pb2 import ClusterResponse
from pyraft_lite.status.comparison import DIFFERENT, compare
from tests.sqlite.cluster.test_fitness import INSERT, run_round
from tests.sqlite.stores import Scripts
from tests.support.timing import WAIT_TIMEOUT, until


@pytest.fixture
def warning_of(cluster, capsys, monkeypatch):
    async def run(save):
        await save(Target(cluster.addresses["a"], None, WAIT_TIMEOUT), cluster.directory / "backup")
        return "".join(line for line in capsys.readouterr().err.splitlines() if line.startswith("warning"))

    monkeypatch.setattr(Scripts, "compare_interval", 3600)
    return run


@pytest.mark.parametrize("save", [backup.save, backup.save_stale])
async def test_a_backup_warns_unless_its_source_is_equal(cluster, warning_of, save):
    await cluster.form("ab")
    assert "which was not compared: it has not finished a round" in await warning_of(save)
    await run_round(cluster)
    assert await warning_of(save) == ""


async def test_only_a_stale_backup_comes_from_a_diverged_member(cluster, warning_of):
    await cluster.form("ab")
    cluster.edit("a", INSERT)
    await run_round(cluster)
    await until(lambda: all(each.raft.guard.findings().outcome == DIFFERENT for each in cluster.nodes.values()))
    (cluster.directory / "backup").write_text("previous")
    with pytest.raises(RaftError, match=r"only members that have diverged .* ADDRESS backup --stale"):
        await warning_of(backup.save)
    assert (cluster.directory / "backup").read_text() == "previous"
    assert "which has diverged: the part 'parent' differs" in await warning_of(backup.save_stale)


@pytest.mark.parametrize(("names", "interval"), [("a", 3600), ("ab", None)])
async def test_a_backup_is_silent_if_no_round_is_expected(cluster, warning_of, monkeypatch, names, interval):
    monkeypatch.setattr(Scripts, "compare_interval", interval)
    await cluster.form(names)
    assert await warning_of(backup.save) == await warning_of(backup.save_stale) == ""


async def test_a_round_that_only_the_leader_has_finished_causes_no_warning(cluster, warning_of, monkeypatch):
    ask_leader = backup._ask_leader

    async def ask_during_round(*arguments) -> tuple[int, ClusterResponse]:
        index, status = await ask_leader(*arguments)
        next(each for each in status.members if each.id == "a").node.findings.index += 1
        compare(status.members)
        assert {each.comparison.outcome for each in status.members} == {"not compared"}
        return index, status

    await cluster.form("ab")
    await run_round(cluster)
    monkeypatch.setattr(backup, "_ask_leader", ask_during_round)
    assert await warning_of(backup.save) == ""
