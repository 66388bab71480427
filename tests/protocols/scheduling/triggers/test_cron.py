from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coterie_protocols.scheduling.triggers.cron import check_schedule, find_last_times, find_next_time

BERLIN = "Europe/Berlin"


def ms(text: str, zone: str = "UTC") -> int:
    return int(datetime.fromisoformat(text).replace(tzinfo=ZoneInfo(zone)).timestamp() * 1000)


def following(cron: str, zone: str, after: str, count: int) -> list[str]:
    """Return the next due times in the time zone, with their UTC offsets."""
    times: list[str] = []
    at: int | None = ms(after, zone)
    for _ in range(count):
        assert at is not None
        at = find_next_time(cron, zone, at)
        assert at is not None
        times.append(datetime.fromtimestamp(at / 1000, ZoneInfo(zone)).isoformat(timespec="minutes"))
    return times


def test_time_skipped_by_dst_is_due_at_the_transition() -> None:
    assert following("30 2 * * *", BERLIN, "2026-03-28T12:00", 2) == [
        "2026-03-29T03:00+02:00",
        "2026-03-30T02:30+02:00",
    ]
    assert following("*/20 2 * * *", BERLIN, "2026-03-28T12:00", 2) == [
        "2026-03-29T03:00+02:00",
        "2026-03-30T02:00+02:00",
    ]


def test_time_repeated_by_dst_is_due_once() -> None:
    assert following("30 2 * * *", BERLIN, "2026-10-24T12:00", 2) == [
        "2026-10-25T02:30+02:00",
        "2026-10-26T02:30+01:00",
    ]


def test_schedule_without_a_fixed_hour_runs_through_both_transitions() -> None:
    assert following("*/30 * * * *", BERLIN, "2026-10-25T02:00", 3) == [
        "2026-10-25T02:30+02:00",
        "2026-10-25T02:00+01:00",
        "2026-10-25T02:30+01:00",
    ]
    assert following("0 * * * *", BERLIN, "2026-03-29T00:30", 2) == ["2026-03-29T01:00+01:00", "2026-03-29T03:00+02:00"]


def test_days_of_the_week_end_with_saturday() -> None:
    days = [
        datetime.fromisoformat(time_text).strftime("%a")
        for time_text in following("0 0 * * 1/3", "UTC", "2026-01-01", 4)
    ]
    assert days == ["Mon", "Thu", "Mon", "Thu"]


@pytest.mark.parametrize("cron", ["0 */24 * * *", "0 */72 * * *", "*/60 0 * * *", "0 0/24 * * *"])
def test_a_step_beyond_the_range_selects_the_first_value(cron: str) -> None:
    assert following(cron, "UTC", "2026-01-01", 2) == ["2026-01-02T00:00+00:00", "2026-01-03T00:00+00:00"]


def test_impossible_date_is_never_due() -> None:
    assert check_schedule("0 0 30 2 *") is None
    assert find_next_time("0 0 30 2 *", "UTC", 0) is None
    assert find_last_times("0 0 30 2 *", "UTC", 0, ms("2026-01-01"), 5) == ()


def test_last_times_are_returned_in_order() -> None:
    assert find_last_times("0 * * * *", "UTC", ms("2026-01-01T00:00"), ms("2026-01-01T05:00"), 3) == (
        ms("2026-01-01T03:00"),
        ms("2026-01-01T04:00"),
        ms("2026-01-01T05:00"),
    )
    assert find_last_times("0 * * * *", "UTC", ms("2026-01-01T04:00"), ms("2026-01-01T05:30"), 3) == (
        ms("2026-01-01T05:00"),
    )
    # During the repeated hour from 2 to 3, the last due time is in its first occurrence.
    at = int(datetime(2026, 10, 25, 1, 10, tzinfo=UTC).timestamp() * 1000)
    assert find_last_times("50 2 * * *", BERLIN, 0, at, 1) == (ms("2026-10-25T02:50", BERLIN),)


@pytest.mark.parametrize("zone", ["Europe/Nowhere", "../etc/passwd", "Europe", "a\0b"])
def test_rejects_an_invalid_time_zone(zone: str) -> None:
    problem = check_schedule("0 0 * * *", zone)
    assert problem == f"Invalid time zone '{zone}'. Expected an IANA name such as 'Europe/London'"


CRONS = st.sampled_from(["*/7 * * * *", "0 * * * *", "15,45 1-3 * * *", "30 2 * * *", "0 */5 1 * 1", "5 0 * * SUN"])
ZONES = st.sampled_from(["UTC", BERLIN, "America/New_York", "Australia/Lord_Howe", "Asia/Kathmandu"])
DAYS = st.integers(0, 366 * 24 * 60)


@given(CRONS, ZONES, DAYS)
def test_forward_and_backward_searches_agree(cron: str, zone: str, minutes: int) -> None:
    start = int((datetime(2026, 1, 1, tzinfo=UTC) + timedelta(minutes=minutes)).timestamp() * 1000)
    forwards: list[int] = []
    at: int | None = start
    while at is not None and len(forwards) < 12:
        at = find_next_time(cron, zone, at)
        if at is not None:
            forwards.append(at)
    assert forwards == sorted(set(forwards))
    assert find_last_times(cron, zone, start, forwards[-1], 12) == tuple(forwards)


@pytest.mark.parametrize("zone", ["a/" * 900 + "b", "__init__/x", "x" * 300, "Europe", "../x", "a\0"], ids=range(6))
def test_any_unknown_time_zone_is_reported(zone: str) -> None:
    assert "IANA" in (check_schedule("0 0 * * *", zone) or "")


@pytest.mark.parametrize(("cron", "zone"), [("* * * * *", "Mars/Olympus"), ("* * * * *", "\0"), ("* * * * * *", "UTC")])
def test_an_invalid_schedule_is_never_due(cron: str, zone: str) -> None:
    assert find_next_time(cron, zone, 0) is None
    assert find_last_times(cron, zone, 0, 600_000, 1) == ()


@pytest.mark.parametrize(
    ("cron", "cause"),
    [
        ("0 3 * * * ", "whitespace at its start or end"),
        ("0 3 * * *\n", "whitespace at its start or end"),
        ("0\t3 * * *", "U+0009"),
        ("0\u00a03 * * *", "U+00A0"),
        ("0 3 * * 1\u20135", "U+2013"),
        ("0 22-2 * * *", "write 22-23,0-2"),
        ("0 3 * * FRI-MON", "write FRI-6,0-MON"),
        ("*/0 * * * *", "a step must be a positive number"),
        ("0 3 * * 7", "Sunday is 0"),
        ("0 24 * * *", "its range is 0-23"),
        ("0 3 * *", "Found 4 fields"),
    ],
)
def test_an_invalid_expression_gets_its_cause(cron: str, cause: str) -> None:
    assert cause in check_schedule(cron)
