"""Known bugs of Raft implementations. Each replaces a part of the program, and a simulator must find it."""

from tests.sim.mutants import (
    clocks,
    clusters,
    commit,
    databases,
    divergence,
    election,
    fitness,
    forwarding,
    go,
    guarantees,
    identity,
    links,
    membership,
    moves,
    nodes,
    reads,
    recovery,
    replicas,
    replication,
    snapshots,
    sqlite,
    stalls,
    storage,
    transactions,
    transfer,
)
from tests.sim.mutants.mutant import Mutant

_MODULES = (
    *(election, storage, replication, commit, membership, snapshots, reads, transfer, clusters, moves, links),
    *(identity, recovery, stalls, go),
    *(nodes, guarantees, divergence, databases, replicas, sqlite, transactions, fitness, forwarding, clocks),
)

ALL_MUTANTS = [mutant for module in _MODULES for mutant in vars(module).values() if isinstance(mutant, Mutant)]

MUTANTS: dict[str, Mutant] = {mutant.name: mutant for mutant in ALL_MUTANTS if mutant.budget}
"""The mutants that random seeds must find. Each of the others has a test that steers the simulation to it."""

__all__ = ["ALL_MUTANTS", "MUTANTS", "Mutant"]
