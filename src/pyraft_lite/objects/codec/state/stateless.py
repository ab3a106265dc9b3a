"""Recognizes the helpers of a replicated object that hold no data, and so need no declaration."""

import logging
import re
import threading
from types import FunctionType, MethodType, ModuleType

from pyraft_lite.objects.codec.libraries import TELEMETRY, package_of

_CLASSES = logging.Logger, re.Pattern, ModuleType, type(threading.Lock()), type(threading.RLock())
_CONSTANTS = str, bytes, int, float, type(None)


def is_stateless(value: object, root: type) -> bool:
    """Returns whether a value is a logger, a metric, a lock, a pattern or code, or a tuple of these."""
    if isinstance(value, tuple | frozenset):
        return all(isinstance(each, _CONSTANTS) or is_stateless(each, root) for each in value)
    if isinstance(value, MethodType):
        return isinstance(value.__self__, root) or is_stateless(value.__self__, root)
    if isinstance(value, FunctionType):
        return not value.__closure__
    return isinstance(value, _CLASSES) or package_of(type(value)) in TELEMETRY
