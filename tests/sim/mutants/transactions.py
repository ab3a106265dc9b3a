"""Bugs in ``SqliteFSM.transaction``."""

from functools import partial

from pyraft_lite.core.errors import RaftError
from pyraft_lite.runtime import Raft, State
from pyraft_lite.sqlite.cluster.reads import ReadPool
from pyraft_lite.sqlite.cluster.transactions import Transactions
from pyraft_lite.sqlite.db import tables
from pyraft_lite.sqlite.machine import migrations
from pyraft_lite.sqlite.machine.recording import trial
from pyraft_lite.sqlite.machine.recording.trial import Trials
from tests.sim.mutants.mutant import NodeMutant, mutant
from tests.support.sim.transactions import run_transactions


class TransactionMutant(NodeMutant):
    """A bug that a simulation of transactions must find."""

    __slots__ = ()

    def run(self, seed):
        run_transactions(seed)


transaction_mutant = partial(mutant, "G26", budget=10, kind=TransactionMutant)


def run_before(patch, owner, name, action):
    """Makes a method call ``action`` with its arguments first."""
    method = getattr(owner, name)

    def patched(*arguments):
        action(*arguments)
        return method(*arguments)

    patch.setattr(owner, name, patched)


def assume_applied(transactions, *_):
    transactions._applied = transactions._position


@transaction_mutant()
def a_trial_skips_its_barrier(patch):
    """A function runs before the leader has applied the commands in its log."""
    run_before(patch, Transactions, "_commit", assume_applied)


@transaction_mutant()
def a_command_overtakes_a_trial(patch):
    """The leader proposes a batch although a command has entered the log since its trial."""
    run_before(patch, Transactions, "_apply", assume_applied)


@transaction_mutant()
def a_batch_without_writes_is_not_confirmed(patch):
    """A deposed leader answers read-only and failing functions from its stale database."""

    class WithoutReadIndex:
        def __init__(self, raft):
            self._raft = raft

        def __getattr__(self, name):
            return getattr(self._raft, name)

        async def read_index(self):
            return 0

    def skip_read_index(transactions, _calls):
        if isinstance(transactions._raft, Raft):
            transactions._raft = WithoutReadIndex(transactions._raft)

    run_before(patch, Transactions, "_commit", skip_read_index)


@transaction_mutant()
def a_leader_reads_without_a_quorum(patch):
    """A deposed leader answers ``read`` and ``query`` from its stale database."""
    start = ReadPool.start

    def trust_own_state(pool, job, work, *, local):
        return start(pool, job, work, local=local or pool._raft.state is State.LEADER)

    patch.setattr(ReadPool, "start", trust_own_state)


@transaction_mutant(budget=20)
def an_exception_escapes_a_failed_batch(patch):
    """A caller gets its function's exception, which rests on a neighbor's write that never committed."""
    commit = Transactions._commit

    async def answer_exceptions(transactions, calls):
        try:
            await commit(transactions, calls)
        finally:
            for call in calls:
                if call.outcome and call.outcome[1]:
                    transactions._answer(call, call.outcome)

    patch.setattr(Transactions, "_commit", answer_exceptions)


@transaction_mutant()
def a_failed_batch_runs_again(patch):
    """The leader retries a batch by itself, so one call runs its function twice."""
    commit = Transactions._commit

    async def retry(transactions, calls):
        try:
            await commit(transactions, calls)
        except RaftError:
            for call in calls:
                call.outcome = None
            await commit(transactions, calls)

    patch.setattr(Transactions, "_commit", retry)


@transaction_mutant()
def a_deposed_leader_rejects_proposed_calls(patch):
    """A leader that steps down promises that its batch in flight had no effect."""
    run_before(patch, Transactions, "_reject_unless_leading", lambda queue: setattr(queue, "_proposed", ()))


@transaction_mutant()
def a_cancelled_call_still_runs(patch):
    """A trial runs a function whose call was cancelled while its batch waited."""

    def ignore_cancellations(_trials, calls, _batch):
        for call in calls:
            call.is_abandoned = lambda: False

    run_before(patch, Trials, "run", ignore_cancellations)


@transaction_mutant()
def a_function_misses_the_writes_of_its_batch(patch):
    """A trial does not replay a record before it runs the next function."""
    patch.setattr(trial, "replay", lambda session, record: "")


@transaction_mutant()
def a_batch_does_not_deduplicate(patch):
    """Two calls with one request id both run if they share a batch."""
    run_before(patch, Trials, "_try", lambda trials, *_: trials._results.clear())


@transaction_mutant()
def an_entry_stores_no_request_ids(patch):
    """A retry of a committed transaction runs again."""
    patch.setattr(tables, "record_results", lambda session, results, now: None)


@transaction_mutant()
def a_rebuild_cascades(patch):
    """Foreign keys stay on during a schema change, so dropping the old table deletes its child rows."""
    patch.setattr(migrations, "prepare", lambda session: None)
