"""Checks the application's arguments at the call, where an error can name the argument.

Without these checks, a wrong value would fail later, inside the node and far from the code that passed it.
"""

from collections import Counter
from typing import Any


def check_type(name: str, value: object, kind: type) -> None:
    """Raises TypeError unless ``value`` is a ``kind``. The message omits the value, which may be a secret."""
    if not isinstance(value, kind):
        raise TypeError(f"{name} must be a {kind.__name__}, not {type(value).__name__}")


def to_bytes(name: str, value: bytes) -> bytes:
    """Returns a bytes-like object as ``bytes``. Raises TypeError for any other object.

    A mutable buffer is copied. Otherwise the caller could change a log entry after proposing it.
    """
    if isinstance(value, bytes):
        return value
    try:
        return memoryview(value).tobytes()
    except TypeError:
        example = "text.encode() or message.SerializeToString()"
        raise TypeError(f"{name} must be bytes, not {type(value).__name__}: encode it, as in {example}") from None


def unique_names(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    """Returns the members of a JSON object as a dict, for use as ``object_pairs_hook``.

    Raises ValueError if a name occurs twice, because ``json`` would silently keep only the last value.
    """
    if len(found := dict(pairs)) < len(pairs):
        raise ValueError(f"{Counter(name for name, _ in pairs).most_common(1)[0][0]!r:.100} occurs twice")
    return found


def spells_false(value: object) -> bool:
    """Returns whether ``value`` is a string such as "false" or "0".

    Such strings come from environment variables. Python treats them as true, so they would turn an option on.
    """
    return isinstance(value, str) and value.strip().lower() in ("false", "no", "off", "0")
