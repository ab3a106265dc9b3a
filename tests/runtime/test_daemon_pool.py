"""The pool runs calls like the standard one, and leaves no threads."""

import threading
import weakref

import pytest

from pyraft_lite.program.daemon_pool import DaemonPool


def test_calls_run_concurrently_and_shutdown_joins_the_threads():
    def meet():
        barrier.wait(60)
        return threading.current_thread()

    barrier = threading.Barrier(3)
    with DaemonPool(3) as pool:
        calls = [pool.submit(meet) for _ in range(6)]
    threads = {each.result() for each in calls}
    assert [each.is_alive() for each in threads] == [False] * 3


def test_a_thread_survives_errors_and_skips_cancelled_calls():
    release, ran = threading.Event(), []
    with DaemonPool(1) as pool:
        pool.submit(release.wait)
        assert pool.submit(ran.append, "cancelled").cancel()
        failed = pool.submit(int, "z", base=10)
        pool.submit(ran.append, "last")
        release.set()
    assert isinstance(failed.exception(), ValueError)
    assert ran == ["last"]


def test_a_call_waits_for_a_busy_thread_if_no_other_can_start(monkeypatch):
    def fail(_):
        raise RuntimeError("can't start new thread")

    release = threading.Event()
    with DaemonPool(2) as pool:
        pool.submit(release.wait)
        monkeypatch.setattr(threading.Thread, "start", fail)
        waiting = pool.submit(int, "7")
        release.set()
    assert waiting.result() == 7
    with pytest.raises(RuntimeError, match="can't start new thread"):
        DaemonPool(2).submit(int)


def test_an_idle_thread_keeps_no_result_and_exits_with_its_pool():
    pool, freed = DaemonPool(1), threading.Event()
    thread = pool.submit(threading.current_thread).result()
    weakref.finalize(pool.submit(set).result(), freed.set)
    assert freed.wait(60)
    del pool
    thread.join(60)
    assert not thread.is_alive()
