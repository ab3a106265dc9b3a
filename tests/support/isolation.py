"""Shields a test from the threads and garbage that other tests have left in its process."""

import gc
import os
import traceback
from functools import wraps


def in_quiet_process(test):
    """Runs a test that measures memory in a fork, which has no other thread, and whose collector is disabled."""

    @wraps(test)
    def run(*args, **kwargs):
        if not (child := os.fork()):
            try:
                gc.disable()
                gc.freeze()
                test(*args, **kwargs)
            except BaseException:
                traceback.print_exc()
                os._exit(1)
            os._exit(0)
        assert os.waitpid(child, 0)[1] == 0, "see the captured stderr"

    return run
