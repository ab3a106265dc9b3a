"""Bugs in the comparison of a service's replicas."""

import asyncio
from functools import partial

from pyraft_lite.node.replicas import guard, record, tally
from tests.sim.mutants.mutant import NodeMutant, mutant
from tests.support.sim.replicas import run_replicas


class ReplicaMutant(NodeMutant):
    """A bug that a simulation of services that compare their replicas must find."""

    __slots__ = ()

    def run(self, seed):
        run_replicas(seed)


replica_mutant = partial(mutant, "G24", budget=10, kind=ReplicaMutant)


@replica_mutant()
def a_round_digests_a_later_state(patch):
    """A node continues to apply entries before it takes the view for a round."""

    async def freeze_later(runner, index):
        await asyncio.sleep(0.02)
        return index, (await runner.freeze())[1]

    def start(digester, digest):
        frozen = asyncio.ensure_future(freeze_later(digester._runner, digest.round_entry.index))
        return asyncio.create_task(digester._run(digest, frozen))

    patch.setattr(guard.Digester, "start", start)


@replica_mutant()
def a_missing_part_is_not_compared(patch):
    """Nodes compare only the parts that all of them have, so an emptied table goes unnoticed."""

    def judge(own, others, members, schema_part=None):
        common = set(own.parts).intersection(*(each.parts for each in others.values()))

        def reduce(answer):
            return answer._replace(parts={name: answer.parts[name] for name in common})

        return tally.judge(reduce(own), {name: reduce(each) for name, each in others.items()}, members, schema_part)

    patch.setattr(guard, "judge", judge)


@replica_mutant()
def a_restart_forgets_a_difference(patch):
    """A node keeps its difference only in memory."""
    patch.setattr(record, "_write", lambda file, found: None)
