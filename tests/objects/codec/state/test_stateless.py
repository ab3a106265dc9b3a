"""A helper from ``__post_init__`` is stored, holds no data, or is declared."""

import itertools
import logging
import re
import threading
from dataclasses import dataclass

import numpy
import pytest
from sortedcontainers import SortedDict

from pyraft_lite import Replicated
from pyraft_lite.objects.machine.machine import ObjectMachine


def with_helper(make, removed=()):
    @dataclass
    class Shop(Replicated):
        removed_fields = removed

        def __post_init__(self):
            self.helper = make()

    return Shop


def closure():
    return (lambda numbers: lambda: next(numbers))(itertools.count())


@pytest.mark.parametrize(
    "make",
    [threading.local, SortedDict, lambda: numpy.zeros(3), closure, lambda: itertools.count().__next__],
)
def test_a_helper_that_can_hold_data_needs_a_declaration(make):
    with pytest.raises(TypeError, match=r"Shop\.helper cannot be stored.*removed_fields = \('old', 'helper'\)"):
        ObjectMachine(with_helper(make, ("old",)))
    assert type(ObjectMachine(with_helper(make, ("helper",))).state.helper) is type(make())


@pytest.mark.parametrize(
    "make",
    [
        logging.getLogger,
        threading.Lock,
        threading.Condition,
        lambda: re.compile("a").match,
        lambda: (1, closure, logging.getLogger()),
    ],
)
def test_a_helper_without_data_needs_none(make):
    assert type(ObjectMachine(with_helper(make)).state.helper) is type(make())


class Invoices:
    def __init__(self):
        self.lock = threading.Lock()
        self.last = 0


@pytest.mark.parametrize("make", [Invoices, itertools.count])
def test_a_class_attribute_that_can_hold_data_needs_a_declaration(make):
    @dataclass
    class Shop(Replicated):
        logger = logging.getLogger()
        helper = make()

    with pytest.raises(TypeError, match=r"removed_fields = \('helper',\)"):
        ObjectMachine(Shop)
