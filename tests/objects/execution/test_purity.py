"""Which local queries a worker may answer with a previous response."""

import time
from dataclasses import dataclass, field
from random import random

import pytest

from pyraft_lite import query
from pyraft_lite.objects.execution.purity import pure_local_queries
from pyraft_lite.store import Store

LIMIT = 3
SETTINGS = {}
requests = 0


class Expiring(dict):
    pass


@dataclass
class Lease:
    end: float

    @property
    def is_over(self):
        return self.end < time.time()


@dataclass
class App(Store):
    rows: dict[str, int] = field(default_factory=dict)
    leases: dict[str, Lease | None] = field(default_factory=dict)
    cache: Expiring = field(default_factory=Expiring)

    def _depth(self, key):
        return key and self._depth(key[1:])

    def _clock(self, read=time.time):
        return read()

    def _imported(self):
        import time

        return time.time()


def closing_over(read):
    return lambda self, key: read()


@pytest.mark.parametrize(
    ("is_pure", "function"),
    [
        (True, lambda self, key: self.rows.get(key.lower())),
        (True, lambda self, key: sorted(each for each in self.rows if len(each) > LIMIT)),
        (True, lambda self, key: self.leases[key].end < self.log.time),
        (True, lambda self, key: self.get(key)),
        (True, lambda self, key: self._depth(key)),
        (False, lambda self, key: time.time()),
        (False, lambda self, key: sum(random() for _ in key)),
        (False, lambda self, key: self.leases[key].is_over),
        (False, lambda self, key: self.cache.get(key)),
        (False, lambda self, key: self._clock()),
        (False, lambda self, key: self._imported()),
        (False, lambda self, key: self.undeclared),
        (False, lambda self, key: getattr(self, key)),
        (False, lambda self, key: SETTINGS[key]),
        (False, lambda self, key: requests),
        (False, closing_over(time.time)),
    ],
)
def test_only_queries_that_read_nothing_but_the_state_are_pure(is_pure, function):
    class Probe(App):
        probe = query(local=True)(function)

    assert (function in [each.function for each in pure_local_queries(Probe)]) == is_pure
