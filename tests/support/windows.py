"""``python -m tests.support.windows MODULE ARGUMENT…`` runs a module without the parts of POSIX that Windows lacks."""

import asyncio
import os
import runpy
import select
import signal
import socket
import sys
import time

MODULES = ("fcntl", "resource", "termios", "uvloop")

NAMES = {
    os: "fork register_at_fork geteuid pread pwrite memfd_create posix_fadvise O_CLOEXEC O_DIRECTORY O_DSYNC",
    select: "poll",
    signal: "SIGBUS SIGCONT SIGHUP SIGKILL SIGPIPE SIGSTOP alarm pthread_kill pthread_sigmask",
    socket: "TCP_USER_TIMEOUT",
    time: "CLOCK_BOOTTIME CLOCK_MONOTONIC CLOCK_REALTIME clock_gettime pthread_getcpuclockid",
}


def remove_posix() -> None:
    import click._termui_impl  # noqa: F401  Outside Windows, it needs termios.

    sys.modules.update(dict.fromkeys(MODULES))
    for module, names in NAMES.items():
        for name in names.split():
            vars(module).pop(name, None)
    for name in ("add_reader", "add_writer", "add_signal_handler"):  # These raise NotImplementedError.
        setattr(asyncio.SelectorEventLoop, name, getattr(asyncio.AbstractEventLoop, name))


if __name__ == "__main__":
    if sys.platform != "win32":
        remove_posix()
    del sys.argv[0]
    runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)
