"""The limit on nested results. ``tests/sqlite`` covers their types."""

import threading
from datetime import date
from functools import reduce

import msgpack
import pytest

from pyraft_lite.runtime.machine import results

ARRAY_OF_ONE = b"\x91"


def nested(levels):
    return reduce(lambda inner, _: (inner,), range(levels), date(2027, 1, 1))


def test_only_a_result_beyond_the_limit_is_refused():
    assert results.decode(results.encode(nested(150))) == nested(150)
    with pytest.raises(TypeError, match="over 150 nested tuples"):
        results.encode(nested(151))


def test_a_deeper_result_of_a_previous_release_decodes_on_a_small_stack():
    data, decoded = results.pack(nested(0)), []
    for _ in range(250):  # Without recursion, for which old versions of msgpack need more frames.
        data = msgpack.packb(msgpack.ExtType(results._Code.TUPLE, ARRAY_OF_ONE + data))
    previous = threading.stack_size(2 * 1024 * 1024)
    try:
        thread = threading.Thread(target=lambda: decoded.append(results.unpack(data)))
        thread.start()
    finally:
        threading.stack_size(previous)
    thread.join()
    assert decoded == [nested(250)]
