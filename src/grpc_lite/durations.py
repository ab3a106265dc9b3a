"""The one conversion of an application's durations, each of which may be a number of seconds or a ``timedelta``."""

from datetime import timedelta


def in_seconds[T](duration: T | timedelta) -> T | float:
    """Returns a ``timedelta`` as a number of seconds, and any other value unchanged."""
    return duration.total_seconds() if isinstance(duration, timedelta) else duration


def store_in_seconds(frozen: object, *names: str) -> None:
    """Converts these fields of a frozen dataclass, from its ``__post_init__``."""
    for name in names:
        object.__setattr__(frozen, name, in_seconds(getattr(frozen, name)))
