"""Checks of the application's arguments, which would otherwise fail later, inside the node."""

from collections import Counter
from typing import Any


def check_type(name: str, value: object, kind: type) -> None:
    """Raises TypeError unless ``value`` is a ``kind``. The message omits the value, which may be a secret."""
    if not isinstance(value, kind):
        raise TypeError(f"{name} must be a {kind.__name__}, not {type(value).__name__}")


def to_bytes(name: str, value: bytes) -> bytes:
    """Returns a bytes-like object as bytes, so that the caller cannot change an entry of the log afterwards."""
    if isinstance(value, bytes):
        return value
    try:
        return memoryview(value).tobytes()
    except TypeError:
        example = "text.encode() or message.SerializeToString()"
        raise TypeError(f"{name} must be bytes, not {type(value).__name__}: encode it, as in {example}") from None


def unique_names(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    """Returns the members of a JSON object. Raises ValueError for a repeated name, which would hide a value."""
    if len(found := dict(pairs)) < len(pairs):
        raise ValueError(f"{Counter(name for name, _ in pairs).most_common(1)[0][0]!r:.100} occurs twice")
    return found


def spells_false(value: object) -> bool:
    """Returns whether ``value`` is a string such as "false" from the environment, which Python counts as true."""
    return isinstance(value, str) and value.strip().lower() in ("false", "no", "off", "0")
