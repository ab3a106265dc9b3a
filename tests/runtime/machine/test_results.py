"""The limit on nested results. ``tests/sqlite`` covers their types."""

import threading
from datetime import date
from functools import reduce

import pytest

from pyraft_lite.runtime.machine import results


def nested(levels):
    return reduce(lambda inner, _: (inner,), range(levels), date(2027, 1, 1))


def test_only_a_result_beyond_the_limit_is_refused():
    assert results.decode(results.encode(nested(150))) == nested(150)
    with pytest.raises(TypeError, match="over 150 nested tuples"):
        results.encode(nested(151))


def test_a_deeper_result_of_a_previous_release_decodes_on_a_small_stack(monkeypatch):
    monkeypatch.setattr(results, "MAX_DEPTH", 1000)
    data, decoded = results.encode(nested(250)), []
    previous = threading.stack_size(2 * 1024 * 1024)
    try:
        thread = threading.Thread(target=lambda: decoded.append(results.decode(data)))
        thread.start()
    finally:
        threading.stack_size(previous)
    thread.join()
    assert decoded == [nested(250)]
