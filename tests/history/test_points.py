"""A moment is read as its author meant it, or rejected."""

import random
import time
from datetime import UTC, datetime, timedelta, timezone
from email.utils import format_datetime
from types import SimpleNamespace

import pytest

from pyraft_lite.core.errors import StorageError
from pyraft_lite.history.points import to_point
from pyraft_lite.program.output import format_time
from tests.support.sizes import size

BERLIN = "CET-1CEST,M3.5.0,M10.5.0/3"
LOCAL_ZONES = ["UTC0", BERLIN, "EST5EDT,M3.2.0,M11.1.0", "IST-5:30", "LHST-10:30LHDT-11,M10.1.0,M4.1.0"]
MOMENT = datetime(2026, 3, 1, 19, 2, 11, tzinfo=UTC)

LOCAL_FORMS = [
    "%Y-%m-%dT%H:%M:%S",
    "%Y-%m-%d %H:%M:%S.%f",  # PostgreSQL, without a zone
    "%Y-%m-%d %H:%M:%S,%f",  # logging
    "%Y-%m-%d_%H:%M:%S",
    "%Y-%m-%d-%H:%M:%S",
    "%Y%m%dT%H%M%S",
    "%G-W%V-%u %H:%M:%S",
    "%Y/%m/%d %H:%M:%S",  # raftadmin, and Go's log
    "%a %b %e %H:%M:%S %Y",  # ctime
]
UTC_FORMS = [
    "%Y-%m-%dT%H:%M:%SZ",
    "%Y-%m-%dt%H:%M:%S.%fz",
    "%Y%m%dT%H%M%S.%fZ",
    "%Y-%m-%d at %H:%M UTC",  # the status
    "%d %B %Y, %H:%M UTC",  # hammer's report
    "%a %b %e %H:%M:%S UTC %Y",  # date -u, in three locales
    "%a %b %e %I:%M:%S %p UTC %Y",
    "%a %e %b %H:%M:%S GMT %Y",
    "%a %d %b %Y %I:%M:%S %p UTC",
    "%a, %d %b %Y %H:%M:%S GMT",  # HTTP
    "%Y-%m-%d %H:%M:%S.%f UTC",  # PostgreSQL
    "%a %b %d %H:%M:%S.%f %Y UTC",
    "%a %Y-%m-%d %H:%M:%S UTC",  # systemd
    "%Y-%m-%d %H:%M:%S.%f000 +0000 UTC m=+0.000012",  # Go
    " %Y-%m-%d\t%H:%M:%S GMT\r\n",
]
OFFSET_FORMS = [
    "%Y-%m-%dT%H:%M:%S%z",  # journalctl
    "%Y-%m-%d %H:%M:%S %z",
    "%Y-%m-%d %H:%M:%S.%f %z XYZ",  # Go
    "%Y-%m-%d %H:%M:%S %z %z",
    "%a %b %e %H:%M:%S %z %Y",  # date
    "%a %b %e %H:%M:%S %Y %z",  # git
]


@pytest.fixture
def use_zone():
    with pytest.MonkeyPatch.context() as patch:

        def use(rule):
            patch.setenv("TZ", rule)
            time.tzset()

        yield use
    time.tzset()


def read(text):
    return to_point("since", text).time


def truncated_for(form, moment):
    return moment.replace(microsecond=moment.microsecond * ("%f" in form), second=moment.second * ("%S" in form))


@pytest.mark.parametrize("rule", LOCAL_ZONES)
def test_a_printed_moment_is_read_back(use_zone, rule):
    use_zone(rule)
    generator = random.Random(rule)
    for _ in range(size(40, 2000)):
        moment = datetime.fromtimestamp(generator.uniform(1.1e9, 2.1e9), UTC)
        zone = timezone(timedelta(minutes=15 * generator.randint(-48, 56)))
        for forms, shown_in in ((UTC_FORMS, UTC), (OFFSET_FORMS, zone)):
            for form in forms:
                expected = truncated_for(form, moment.astimezone(shown_in))
                assert read(expected.strftime(form)) == expected.timestamp(), form
        local = datetime.fromtimestamp(moment.timestamp())
        if local.replace(fold=0).timestamp() == local.replace(fold=1).timestamp():
            for form in LOCAL_FORMS:
                assert read(local.strftime(form)) == truncated_for(form, moment).timestamp(), form
        whole = moment.replace(microsecond=0).astimezone(zone)
        for text in (whole.isoformat(), format_datetime(whole), format_time(whole.timestamp())):
            assert read(text) == whole.timestamp(), text
        assert read(f"@{whole.timestamp():.0f}") == whole.timestamp()
        assert read(f"@{moment.timestamp():.6f}") == read(f"{moment.timestamp():.6f}") == moment.timestamp()


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("2026-03-01", "2026-03-01T00:00+01:00"),
        ("2026-03-01 19", "2026-03-01T19:00+01:00"),
        ("2026-03-01-19:02", "2026-03-01T19:02+01:00"),
        ("20260301-0930", "2026-03-01T09:30+01:00"),
        ("2026-03-01-09:15", "2026-03-01T09:15+01:00"),
        ("2026-03-01 0430", "2026-03-01T04:30+01:00"),
        ("2026-03-01T19-05:00", "2026-03-01T19:00-05:00"),
        ("2026-03-01 19:02:11.482-05", "2026-03-01T19:02:11.482-05:00"),
        ("2026-03-01 19:02 Z", "2026-03-01T19:02Z"),
        ("2026-03-01 12:02 am", "2026-03-01T00:02+01:00"),
        ("March 1, 2026 at 19:02 UTC", "2026-03-01T19:02Z"),
    ],
)
def test_short_forms_have_their_usual_meaning(use_zone, text, expected):
    use_zone(BERLIN)
    assert read(text) == datetime.fromisoformat(expected).timestamp()


@pytest.mark.parametrize(
    ("text", "seconds"),
    [
        ("90m", 5400),
        ("1h 30m", 5400),
        ("1.5h", 5400),
        ("2 hours ago", 7200),
        ("1 day 5 min ago", 86700),
        ("2h ago", 7200),
    ],
)
def test_an_age_counts_back_from_now(monkeypatch, text, seconds):
    monkeypatch.setattr("grpc_lite.system.unix_time", MOMENT.timestamp)
    assert read(text) == MOMENT.timestamp() - seconds


@pytest.mark.parametrize(
    "text",
    [
        *(
            f"2026-03-01{rest}"
            for rest in (" 04.30", " 04,30", " 04:30.5", "T0430.5", " 04.30Z", " 04-05", " 13:02 PM")
        ),
        *(
            f"2026-03-01{rest}"
            for rest in ("+01:00", "+0100", "+01", "-05:00", "\u221205:00", "-0500", " +01:00", "Z", " UTC")
        ),
        *(f"2026-03-01 19:02{zone}" for zone in (" CET", " EST", " UTC+1", " GMT-5", "PZ", " Europe/Berlin")),
        *("2026/03/01 04-05", "20260301 04-05", "Mar 1 2026, 04-05", "2026/03/01-05:00", "20260301-05:00"),
        *(
            "202603011200Z",
            "9999-12-31T23:59-12:00",
            "01/03/2026",
            "Mar 01 19:02:11",
            "Sun Mar  1 19:02:11 CET 2026",
            "2026-02-30",
            "19:02",
        ),
        *(
            "1,5h",
            "1h30",
            "1 2h",
            "12:30h",
            "-1h",
            "0s",
            "2 months ago",
            "in 2 hours",
            "9999999y",
            "@1772391731482",
            "",
        ),
    ],
)
def test_doubtful_text_is_rejected_with_the_valid_forms(text):
    with pytest.raises(ValueError, match=r"^since is '.*': want a log index, .*@1772391731"):
        read(text)


@pytest.mark.parametrize(("day", "problem"), [("2026-10-25", "occurs twice"), ("2026-03-29", "does not occur")])
def test_a_change_of_the_clocks_gives_both_spellings(use_zone, day, problem):
    use_zone(BERLIN)
    summer, winter = f"{day}T02:30:00+02:00", f"{day}T02:30:00+01:00"
    with pytest.raises(ValueError, match=problem) as raised:
        read(f"{day} 02:30")
    assert str(raised.value).endswith(f"write {summer} or {winter}")
    assert read(winter) - read(summer) == 3600
    assert read(f"{day} 01:59:59") < read(f"{day} 03:00")


def test_a_naive_datetime_follows_its_fold_and_warns_without_one(use_zone, recwarn):
    use_zone(BERLIN)
    second = read(datetime(2026, 10, 25, 2, 30, fold=1))
    assert not recwarn
    with pytest.warns(UserWarning, match="occurs twice"):
        assert read(datetime(2026, 10, 25, 2, 30)) == second - 3600


def test_an_index_of_the_history_may_look_like_a_date():
    history = SimpleNamespace(segments=[SimpleNamespace(first=20260301)], bases=[], end=20260310)
    for index in (0, 12345678, 20260300, 20260311, 99999999):
        to_point("since", index).check_index(history)
    for index in (20260228, 20260312):
        with pytest.raises(StorageError, match=f"since={index} is .* the history, which spans 20260300 to 20260310"):
            to_point("since", index).check_index(history)
