"""The clocks, random numbers and sockets of the system. A simulation replaces the functions here.

The clocks keep running when a test freezes ``time.time`` and ``time.monotonic``, as freezegun does.
"""

import asyncio
import secrets
import socket
import time
from inspect import isbuiltin

from grpc_lite import portable

monotonic = portable.monotonic
boot_time = portable.boot_time  # Counts suspension.
unix_time = portable.unix_time
token_bytes = secrets.token_bytes
token_hex = secrets.token_hex
randbits = secrets.randbits
new_socket = socket.socket


def use_real_clock(loop: asyncio.AbstractEventLoop) -> None:
    """Makes the timers of an event loop independent of ``time.monotonic``, unless it has a clock of its own."""
    if getattr(loop.time, "__func__", None) is asyncio.BaseEventLoop.time:
        offset = loop.time() - monotonic()  # Pending timers keep their delays.
        loop.time = lambda: monotonic() + offset  # type: ignore[method-assign]


def unfreeze_loop() -> None:
    """Gives the running event loop the real clock if a test has replaced ``time.monotonic``, so that timeouts fire."""
    if not isbuiltin(time.monotonic):
        use_real_clock(asyncio.get_running_loop())
