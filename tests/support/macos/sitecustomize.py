"""Hides the functions, files and addresses that macOS lacks from each Python process. C code still sees them."""

import _socket
import errno
import fcntl
import functools
import os
import resource
import select
import signal
import sys
import sysconfig
import time
import types

LINUX_NAMES = {
    _socket: "SOCK_CLOEXEC SOCK_NONBLOCK SO_DOMAIN SO_PEERCRED SO_PROTOCOL "
    "TCP_CORK TCP_INFO TCP_KEEPIDLE TCP_QUICKACK TCP_USER_TIMEOUT",
    fcntl: "F_GETPIPE_SZ F_SETPIPE_SZ",
    os: "O_DIRECT O_PATH O_TMPFILE ST_NOEXEC copy_file_range eventfd fdatasync getxattr listxattr memfd_create "
    "pidfd_open pipe2 posix_fadvise posix_fallocate sched_getaffinity sched_setaffinity setns setxattr unshare waitid",
    resource: "RUSAGE_THREAD prlimit",
    select: "epoll",
    signal: "SIGRTMAX SIGRTMIN pidfd_send_signal sigtimedwait sigwaitinfo",
    time: "CLOCK_BOOTTIME pthread_getcpuclockid",
}
LINUX_PATHS = ("/proc/", "/sys/", "/dev/shm/", "/dev/full/")
TEST_FILES = "/dev/shm/pytest-"


def check_path(path):
    if not isinstance(path, (str, bytes, os.PathLike)):  # A descriptor.
        return
    name = f"{os.fsdecode(path)}/"
    if name.startswith(LINUX_PATHS) and not name.startswith(TEST_FILES):
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), path)


def with_path_check(function):
    """Wraps a function that raises no audit event."""

    @functools.wraps(function)
    def checked(path, *arguments, **keywords):
        check_path(path)
        return function(path, *arguments, **keywords)

    for functions in (os.supports_dir_fd, os.supports_fd, os.supports_follow_symlinks):
        if function in functions:
            functions.add(checked)
    return checked


def audit(event, arguments):
    if event in {"open", "os.listdir", "os.scandir", "os.symlink"}:
        check_path(arguments[0])
    elif event == "socket.bind":
        host = str(arguments[1][0])
        if host.startswith("127.") and host != "127.0.0.1":
            raise OSError(errno.EADDRNOTAVAIL, os.strerror(errno.EADDRNOTAVAIL))
    elif event == "ctypes.dlsym" and arguments[1] == "prctl":
        raise AttributeError("prctl: symbol not found")


_socket.TCP_KEEPALIVE = _socket.TCP_KEEPIDLE
for module, names in LINUX_NAMES.items():
    for name in names.split():
        vars(module).pop(name, None)
if hasattr(os, "process_cpu_count"):  # On Linux, it calls sched_getaffinity.
    os.process_cpu_count = os.cpu_count
os.stat = with_path_check(os.stat)
os.lstat = with_path_check(os.lstat)
os.readlink = with_path_check(os.readlink)
sys.addaudithook(audit)

# On macOS, sysconfig and urllib would import modules that this interpreter lacks.
sysconfig.get_config_vars()
sys.modules["_scproxy"] = types.ModuleType("_scproxy")
vars(sys.modules["_scproxy"]).update(_get_proxies=dict, _get_proxy_settings=lambda: {"exclude_simple": False})
sys.platform = "darwin"
