"""Exit handlers that also run in the processes that ``multiprocessing`` forks, such as Granian's workers.

On older versions of Python, such a process skips ``atexit``. It runs its finalizers, waits for its threads, and calls
``os._exit``. A finalizer would be too early for those threads, so it only starts a thread that outlasts them.
"""

import atexit
import multiprocessing
import os
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager


@contextmanager
def calling_at_exit(function: Callable[[], None]) -> Iterator[None]:
    """Calls a function if this process exits within the context, once its non-daemon threads have finished."""
    process = os.getpid()

    def handler() -> None:
        if os.getpid() == process:  # A fork inherits the exit handlers.
            function()

    with ExitStack() as registered:
        atexit.register(handler)
        registered.callback(atexit.unregister, handler)
        if _skips_atexit():
            from multiprocessing.util import Finalize  # The import registers an exit handler of its own.

            thread = _LastThread(target=handler, name="raft-exit", daemon=False)
            registered.callback(Finalize(None, thread.start, exitpriority=0).cancel)
        yield


def _skips_atexit() -> bool:
    if multiprocessing.parent_process() is None or multiprocessing.get_start_method(allow_none=True) == "spawn":
        return False
    from multiprocessing import popen_fork

    return not hasattr(popen_fork, "atexit")


class _LastThread(threading.Thread):
    def run(self) -> None:
        while awaited := [each for each in threading.enumerate() if _delays_exit(each)]:
            awaited[0].join()
        super().run()


def _delays_exit(thread: threading.Thread) -> bool:
    return not thread.daemon and not isinstance(thread, _LastThread) and thread.is_alive()
