"""Hides the differences between Linux, macOS and Windows from the rest of this package."""

import time
from functools import cache
from typing import Any

_THREAD_BASIC_INFO, _THREAD_BASIC_INFO_COUNT = 3, 10
"""From macOS's ``mach/thread_info.h``: the request, and how many integers its answer has."""


def thread_cpu_time(thread: int) -> float:
    """Returns the CPU seconds of a live thread, given its ``ident``.

    Raises:
        OSError: The system does not report them.
    """
    if hasattr(time, "pthread_getcpuclockid"):
        return time.clock_gettime(time.pthread_getcpuclockid(thread))
    try:
        return _thread_cpu_time_from_libc(thread)
    except (ImportError, AttributeError) as error:
        raise OSError(f"cannot read the CPU time of a thread: {error}") from error


def _thread_cpu_time_from_libc(thread: int) -> float:
    from ctypes import byref, c_int, c_void_p  # Python can be built without it.

    libc = _load_libc()
    if hasattr(libc, "pthread_mach_thread_np"):  # macOS
        port = libc.pthread_mach_thread_np(c_void_p(thread))
        info = (c_int * _THREAD_BASIC_INFO_COUNT)()
        if libc.thread_info(port, _THREAD_BASIC_INFO, info, byref(c_int(len(info)))) == 0:
            user_seconds, user_microseconds, system_seconds, system_microseconds = map(int, info[:4])
            return user_seconds + system_seconds + (user_microseconds + system_microseconds) / 1e6
    else:
        clock = c_int()
        if libc.pthread_getcpuclockid(c_void_p(thread), byref(clock)) == 0:
            return time.clock_gettime(clock.value)
    raise OSError(f"thread {thread} has exited")


@cache
def _load_libc() -> Any:
    from ctypes import PyDLL

    return PyDLL(None)  # Its calls keep the GIL, so the thread cannot exit during one.
