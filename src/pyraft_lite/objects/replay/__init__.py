"""Runs the history of a node on a class, without nodes; see docs/operations/history.md."""
