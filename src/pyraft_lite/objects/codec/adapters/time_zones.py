"""The adapter for the time zones of libraries.

A snapshot stores a zone as a call of its library's public API, with a name or an offset. That call outlives an upgrade
of the library, and of the time zone database. pytz needs no entry here: it stores names, and keeps that format stable.
"""

import copyreg
import sys
from collections.abc import Callable
from typing import Any, NamedTuple

from pyraft_lite.objects.codec.adapters.model import CORE_MODULE
from pyraft_lite.objects.codec.libraries import package_of


class PublicName(NamedTuple):
    """Stands for a function or class that its library defines in a private module, and exports from this one."""

    module: str
    name: str


def time_reducer_for(kind: type) -> Callable[[Any], Any] | None:
    """Returns the replacement for ``__reduce__`` of a time zone or a time, if it has one."""
    return _REDUCERS.get((package_of(kind), kind.__name__))


def is_zone_lookup(function: object) -> bool:
    """Returns whether a function returns None for an unknown zone, which would turn its times into naive ones."""
    return function is getattr(sys.modules.get("dateutil.tz"), "gettz", None)


def _seconds_of(zone: Any) -> int:
    return int(zone.utcoffset(None).total_seconds())


def _reduce_dateutil_zone(zone: Any) -> Any:
    """Keeps the library's own layout for a zone that no name leads to, such as that of /etc/localtime."""
    source = getattr(zone, "key", None) or getattr(zone, "_filename", None) or ""
    name = str(source).rpartition("/zoneinfo/")[2]
    if name and not name.startswith("/") and sys.modules["dateutil.tz"].gettz(name) == zone:
        return PublicName("dateutil.tz", "gettz"), (name,)
    return zone.__reduce_ex__(4)


def _reduce_with_fold(value: Any) -> Any:
    """pendulum's own method drops ``fold``, which moves an ambiguous time by an hour."""
    clock = value.hour, value.minute, value.second, value.microsecond, value.tzinfo
    day = (value.year, value.month, value.day) if hasattr(value, "year") else ()
    return copyreg.__newobj_ex__, (type(value), (*day, *clock), {"fold": value.fold})  # type: ignore[attr-defined]


_REDUCERS: dict[tuple[str, str], Callable[[Any], Any]] = {
    (CORE_MODULE, "TzInfo"): lambda zone: (PublicName(CORE_MODULE, "TzInfo"), (_seconds_of(zone),)),
    ("dateutil", "tzutc"): lambda _: (PublicName("dateutil.tz", "tzutc"), ()),
    ("dateutil", "tzoffset"): lambda x: (PublicName("dateutil.tz", "tzoffset"), (x.tzname(None), x.utcoffset(None))),
    ("dateutil", "tzfile"): _reduce_dateutil_zone,
    ("pendulum", "Timezone"): lambda zone: (PublicName("pendulum", "timezone"), (zone.name,)),
    ("pendulum", "FixedTimezone"): lambda x: (PublicName("pendulum.tz", "FixedTimezone"), (_seconds_of(x), x.name)),
    ("pendulum", "DateTime"): _reduce_with_fold,
    ("pendulum", "Time"): _reduce_with_fold,
}
