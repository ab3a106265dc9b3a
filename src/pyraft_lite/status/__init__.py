"""The status of a cluster, without I/O: nodes write a verdict, and ``raftadmin`` merges the verdicts of several."""
