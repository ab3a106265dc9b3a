"""A leader logs an error only for trouble that a restart does not explain."""

from pyraft_lite.core.configuration import Change, ChangeCommand
from pyraft_lite.core.effects import OUTAGE_SECONDS, Level, LogMessage
from pyraft_lite.core.events import ChangeMembership
from tests.core.driver import leader, peer


def levels_while_down(node, seconds):
    """Fails all requests to B for that long, and returns the levels of the leader's lines about it."""
    effects, end = [], node.now + seconds
    while node.now < end:
        effects += node.tick_at_deadline()
        for send in [each for each in node.unanswered.values() if each.to.id == "B"]:
            effects += node.fail(send)
        node.answer_all("C")
    return [each.level for each in effects if isinstance(each, LogMessage) and "failed to replicate" in each.message]


def let_it_return(node):
    node.tick(0.2)
    node.settle()


def test_restarts_of_a_follower_are_no_errors():
    node = leader()
    for number in range(3):
        node.propose(number)
        assert set(levels_while_down(node, OUTAGE_SECONDS - 2)) <= {Level.WARNING}
        let_it_return(node)


def test_each_outage_is_one_error_even_without_writes():
    node = leader()
    for _ in range(2):
        assert levels_while_down(node, 2 * OUTAGE_SECONDS).count(Level.ERROR) == 1
        let_it_return(node)


def test_a_new_member_has_time_to_start():
    node = leader("AC")
    assert not levels_while_down(node, OUTAGE_SECONDS)
    node.step(ChangeMembership("add", Change(ChangeCommand.ADD_NONVOTER, "B", peer("B").address)))
    node.durable()
    assert Level.ERROR not in levels_while_down(node, OUTAGE_SECONDS - 2)
    assert Level.ERROR in levels_while_down(node, 4)
