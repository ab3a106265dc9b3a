"""Carries out the effects of the core: the log, snapshots, and requests to peers. Start with ``dispatcher.py``."""
