"""Who may see the state: the table in the docstring of ``replica.py``, on a real machine without a cluster."""

import asyncio
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from unittest.mock import AsyncMock, Mock

import pytest

from pyraft_lite import Replicated, command, query
from pyraft_lite.core.errors import NotLeaderError
from pyraft_lite.objects.codec.calls.arguments import NO_ARGUMENTS
from pyraft_lite.objects.compat.formats import ClusterVersion
from pyraft_lite.objects.machine.machine import ObjectMachine
from pyraft_lite.objects.messages import KeyedCommand, Overrule
from pyraft_lite.objects.replica.checks.comparison import Comparison
from pyraft_lite.objects.replica.local_queries import LocalQueries
from pyraft_lite.objects.replica.replica import Read, Replica

INTERRUPTED_AT = 5
KEYED = KeyedCommand(0, 0, 0, "add", NO_ARGUMENTS, key=bytes(16))


@dataclass
class Counter(Replicated):
    count: int = 0

    @command
    def add(self) -> None:
        self.count += 1

    @query(local=True)
    def peek(self) -> int:
        return self.count


class Node:
    """A replica in one of the conditions, with a Raft that confirms every read."""

    def __init__(self, condition: str) -> None:
        if condition == "interrupted":
            machine = ObjectMachine(Counter, ClusterVersion.EXACT_STATE)
        else:
            machine = ObjectMachine(Counter)
        machine.run_keyed(KEYED, 1, machine.time)
        if condition == "diverged, only reported":
            comparison = Comparison(machine, "report", lambda: 0)
        else:
            comparison = Comparison(machine, "repair", lambda: 0)
        if condition.startswith("diverged"):
            comparison.diverge(["count"], 1, "")
        elif condition != "intact":
            if condition != "refusing":
                machine.interruptions.led_terms.add(1)
            machine.interruptions.add(Overrule(INTERRUPTED_AT, "add"), 1, is_repairable=machine.format.can_repair)
            comparison.note_interruption(INTERRUPTED_AT, "add")
        self.raft = Mock(term_start=1, commit_index=9, applied_index=9, removed=asyncio.Event())
        self.raft.confirm_reads = lambda _, on_done: on_done(9)
        self.raft.read_index = AsyncMock()
        self.replica = Replica(self.raft, Mock(comparison=comparison, leadership=AsyncMock()))
        self.peek = machine.methods["peek"]


@contextmanager
def running(condition: str) -> Iterator[Node]:
    node = Node(condition)
    with closing(node.replica.thread) as thread:
        thread.start()
        yield node


class AsksAgainError(Exception):
    """The read has started again, as a linearizable one."""


async def wait_to_read(node: Node, read: Read) -> bool:
    node.raft.read_index.side_effect = AsksAgainError
    await node.replica.wait_to_read(read, is_confirmed=True)
    return True


async def linearizable_query(node: Node) -> object:
    return await wait_to_read(node, "linearizable")


async def query_in_a_round(node: Node) -> object:
    return await node.replica.run_in_round(lambda: b"response")


async def local_query_by_rpc(node: Node) -> object:
    return await wait_to_read(node, "local")


async def local_query_in_the_host(node: Node) -> object:
    return await node.replica.query_in_host(node.peek, bytes(NO_ARGUMENTS))


async def on_the_callers_thread(node: Node) -> object:
    return LocalQueries(node.raft, node.replica, lambda: 0).run(node.peek, bytes(NO_ARGUMENTS))


async def first_result_of_a_watch(node: Node) -> object:
    node.replica.check_watchable()
    return True


async def stored_response(node: Node) -> object:
    return await node.replica.stored_response(KEYED)


async def result_of_the_interrupted_command(node: Node) -> object:
    return node.replica.is_final(INTERRUPTED_AT)


async def result_of_a_later_command(node: Node) -> object:
    return node.replica.is_final(INTERRUPTED_AT + 1)


CONDITIONS = "intact", "interrupted", "provisional", "refusing", "diverged", "diverged, only reported"

TABLE = {
    linearizable_query:                "served  served    waits     explains  waits     served",
    query_in_a_round:                  "served  served    declined  declined  declined  served",
    local_query_by_rpc:                "served  served    waits     explains  served    served",
    local_query_in_the_host:           "served  served    declined  declined  served    served",
    on_the_callers_thread:             "served  declined  declined  declined  served    served",
    first_result_of_a_watch:           "served  served    fails     explains  served    served",
    stored_response:                   "served  served    declined  declined  served    served",
    result_of_the_interrupted_command: "served  served    served    served    served    served",
    result_of_a_later_command:         "served  served    declined  declined  served    served",
}  # fmt: skip


async def outcome_of(read, condition: str) -> str:
    with running(condition) as node:
        try:
            if await read(node):
                return "served"
        except AsksAgainError:
            return "waits"
        except NotLeaderError as error:
            if "has interrupted add" in str(error):
                return "explains"
            return "fails"
        return "declined"


@pytest.mark.parametrize("read", TABLE)
async def test_each_kind_of_read_sees_only_the_states_that_it_may(read):
    outcomes = {condition: await outcome_of(read, condition) for condition in CONDITIONS}
    assert outcomes == dict(zip(CONDITIONS, TABLE[read].split(), strict=True))


@pytest.mark.parametrize("read", [each for each in TABLE if not each.__name__.startswith("result_of")])
async def test_a_new_condition_in_the_rule_stops_every_kind_of_read(read, monkeypatch):
    monkeypatch.setattr(Replica, "may_serve", lambda *_: False)
    assert await outcome_of(read, "intact") != "served"
