"""Simulates whole nodes: real storage, gRPC and clients, on one event loop with virtual time.

The library gets its clocks, random numbers and sockets from ``grpc_lite/system.py``, and its writer thread from
``runtime/threads/worker.py``. The simulator replaces both. A function meant for a different thread runs on the event
loop instead, as a single step.

A crashed process runs no further callbacks, and a write that the crash interrupts may or may not take effect. A power
loss also leaves connections half-open, tears the journal's last record, and discards all files and directory entries
that were not fsynced.
"""
