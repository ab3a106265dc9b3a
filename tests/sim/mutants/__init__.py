"""Known bugs of Raft implementations. Each replaces a part of the program, and a simulator must find it."""

from tests.sim.mutants import (
    clusters,
    commit,
    divergence,
    election,
    guarantees,
    membership,
    moves,
    nodes,
    reads,
    replication,
    snapshots,
    storage,
    transfer,
)
from tests.sim.mutants.mutant import Mutant

_MODULES = (
    *(election, storage, replication, commit, membership, snapshots, reads, transfer, clusters, moves),
    *(nodes, guarantees, divergence),
)

MUTANTS: dict[str, Mutant] = {
    mutant.name: mutant
    for module in _MODULES
    for mutant in vars(module).values()
    if isinstance(mutant, Mutant) and mutant.budget
}

__all__ = ["MUTANTS", "Mutant"]
