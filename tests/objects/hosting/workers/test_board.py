"""The index that the workers share."""

import multiprocessing
from contextlib import closing
from random import Random

from pyraft_lite.objects.hosting.workers.board import Board


def acknowledge_many(board, seed):
    random, seen = Random(seed), 0
    for _ in range(3000):
        index = seen + random.randrange(-3, 1000)
        board.acknowledge(index)
        least, seen = max(index, seen), board.acknowledged()
        assert seen >= least


def test_the_index_never_decreases_while_processes_come_and_go(tmp_path):
    with closing(Board(tmp_path / "board")) as board:
        for first in range(0, 12, 4):
            board.acknowledge(before := board.acknowledged() + 1)
            fork = multiprocessing.get_context("fork").Process
            processes = [fork(target=acknowledge_many, args=(board, first + each)) for each in range(4)]
            for each in processes:
                each.start()
            for each in processes:
                each.join()
            assert [each.exitcode for each in processes] == [0] * 4
            assert board.acknowledged() > before
        board.lower_to(7)
    assert board.acknowledged() == 7
