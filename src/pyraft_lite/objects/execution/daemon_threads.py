"""Starts threads that run or decode the application's code and values, which may be deeply nested."""

import threading
from collections.abc import Callable

from grpc_lite.portable import soft_limit

STACK_BYTES = 8 * 1024 * 1024
"""The usual limit of the stack. Without a limit, glibc gives a new thread only 2 MiB."""


def start_daemon(name: str, function: Callable[[], object]) -> threading.Thread:
    """Starts a daemon thread whose stack is no smaller under ``ulimit -s unlimited`` than under the usual limit."""
    thread = threading.Thread(target=function, name=name, daemon=True)
    if soft_limit("RLIMIT_STACK") is not None:
        thread.start()
        return thread
    chosen = threading.stack_size()  # This also resets it.
    try:
        threading.stack_size(chosen or STACK_BYTES)
        thread.start()
    finally:
        threading.stack_size(chosen)
    return thread
