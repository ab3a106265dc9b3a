"""One node's copy of the state as a part of its cluster: who may read it, and how it is compared with the others."""
