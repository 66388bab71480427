"""Computes the times of cron schedules in a time zone, following GitHub's rules.

An expression has five fields. The names JAN-DEC and SUN-SAT are allowed, weekdays are 0-6, and ranges must ascend.
`L`, `#` and `?` are not supported. A step may exceed its range, as in `*/24`: GitHub's editor rejects that, but its
scheduler runs it (fly-apps/laravel-docker#14).

When daylight saving time starts, a time in the skipped hour is due at the transition. When it ends, a time in the
repeated hour is due once. Schedules without a fixed hour (`*/5 * * * *`) are unaffected.

Sources: actions/languageservices, cron.ts; docs.github.com, "Workflow syntax", on.schedule.
"""

import re
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from functools import lru_cache
from itertools import takewhile
from typing import Final
from zoneinfo import ZoneInfo

from cronsim import CronSim, CronSimError

UTC_ZONE: Final = "UTC"
_ZONE_NAME: Final = re.compile(r"(?:[A-Za-z][\w+-]*/){0,3}[A-Za-z][\w+-]*", re.ASCII)
"""zoneinfo imports the directories in a name as modules, which can raise any exception."""
GITHUB_MINUTES_MIN: Final = 5
"""GitHub's minimum interval between scheduled runs. Coterie does not enforce it."""
FORMAT_PROBLEM: Final = "Invalid cron expression. Expected format: '* * * * *' (minute hour day month weekday)"
ZONE_PROBLEM: Final = "Invalid time zone '{}'. Expected an IANA name such as 'Europe/London'"
CRON_ALIASES: Final = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
}
"""The descriptors of crontab(5), which Gitea accepts. Older members know only five fields, so callers expand them."""

_MONTH_NAMES: Final = ("JAN", "FEB", "MAR", "APR", "MAY", "JUN", "JUL", "AUG", "SEP", "OCT", "NOV", "DEC")
_DAY_NAMES: Final = ("SUN", "MON", "TUE", "WED", "THU", "FRI", "SAT")
_FIELDS: Final[tuple[tuple[int, int, tuple[str, ...]], ...]] = (
    (0, 59, ()),
    (0, 23, ()),
    (1, 31, ()),
    (1, 12, _MONTH_NAMES),
    (0, 6, _DAY_NAMES),
)
"""The minimum, the maximum and the value names of each field."""
_FIELD_NAMES: Final = ("minute", "hour", "day", "month", "weekday")
_DIGITS_MAX: Final = 9
_DST_MARGIN: Final = timedelta(hours=3)
"""More than the largest backward transition of any time zone."""


def check_schedule(cron: str, zone: str = UTC_ZONE) -> str | None:
    """Return the error in an `on.schedule` entry, or None. A bad expression gets GitHub's message and the cause."""
    if not _is_valid(cron):
        return f"{FORMAT_PROBLEM}. {_explain_invalid(cron)}"
    if zone and not _ZONE_NAME.fullmatch(zone):
        return ZONE_PROBLEM.format(zone)
    try:
        _load_zone(zone)
    except (ValueError, OSError, LookupError):  # raised by zoneinfo for unknown names and for directories
        return ZONE_PROBLEM.format(zone)
    return None


def is_too_frequent(cron: str) -> bool:
    """Return whether two runs within an hour would be less than five minutes apart, which GitHub does not allow."""
    if not _is_valid(cron):
        return False
    minutes = sorted(CronSim(f"{cron.split(' ')[0]} * * * *", datetime(2000, 1, 1, tzinfo=UTC)).minutes)
    gaps = [after - before for before, after in zip(minutes, [*minutes[1:], minutes[0] + 60], strict=True)]
    return min(gaps) < GITHUB_MINUTES_MIN


def find_next_time(cron: str, zone: str, after_ms: int) -> int | None:
    """Return the first time after `after_ms` at which a schedule is due, or None. Times are Unix milliseconds."""
    return next(
        (time_ms for time_ms in _iterate_times(cron, zone, after_ms, reverse=False) if time_ms > after_ms), None
    )


def find_last_times(cron: str, zone: str, after_ms: int, until_ms: int, times_max: int) -> tuple[int, ...]:
    """Return the latest `times_max` times in (`after_ms`, `until_ms`] at which a schedule was due, ascending."""
    times: dict[int, None] = {}
    for time_ms in takewhile(lambda time_ms: time_ms > after_ms, _iterate_times(cron, zone, until_ms, reverse=True)):
        if time_ms <= until_ms:
            times[time_ms] = None
            if len(times) == times_max:
                break
    return tuple(sorted(times))


def _iterate_times(cron: str, zone: str, from_ms: int, *, reverse: bool) -> Iterator[int]:
    """Yield the scheduled times forward or backward from `from_ms`.

    The first few times may be on the wrong side of `from_ms`. An invalid schedule is never due: a member can register
    any text, or a time zone that only its own machine knows.
    """
    if check_schedule(cron, zone) is not None:
        return
    expression, tz = _normalize(cron), _load_zone(zone)
    if not _is_satisfiable(expression):
        return
    start = datetime.fromtimestamp(from_ms / 1000, tz)
    if expression.split(" ")[1].startswith("*"):
        matches = CronSim(expression, start + timedelta(seconds=reverse), reverse=reverse)
        yield from (int(match.timestamp()) * 1000 for match in matches)
        return
    # A fixed hour refers to local time. Iterate over naive local times, so that each occurs exactly once, and only then
    # convert them to UTC.
    local_start = start.replace(tzinfo=None) + (_DST_MARGIN if reverse else -_DST_MARGIN)
    yield from (_resolve_local_time(local_time, tz) for local_time in CronSim(expression, local_start, reverse=reverse))


def _resolve_local_time(local_time: datetime, tz: ZoneInfo) -> int:
    """Return the first occurrence of a local time in Unix milliseconds, or the transition if that time is skipped."""
    moment = local_time.replace(tzinfo=tz).astimezone(UTC)
    round_trip = moment.astimezone(tz).replace(tzinfo=None)
    if round_trip != local_time:  # skipped: `moment` is as far past the transition as the time is into the gap
        before = local_time.replace(tzinfo=tz, fold=0).utcoffset() or timedelta()
        after = local_time.replace(tzinfo=tz, fold=1).utcoffset() or timedelta()
        moment = _find_transition(moment - abs(after - before), moment, tz)
    return int(moment.timestamp()) * 1000


def _find_transition(before: datetime, after: datetime, tz: ZoneInfo) -> datetime:
    """Find the first second that has the UTC offset of `after`, by binary search. Both arguments are in UTC."""
    offset = after.astimezone(tz).utcoffset()
    while after - before > timedelta(seconds=1):
        middle = before + timedelta(seconds=(after - before) // timedelta(seconds=1) // 2)
        if middle.astimezone(tz).utcoffset() == offset:
            after = middle
        else:
            before = middle
    return after


@lru_cache(maxsize=1024)
def _is_satisfiable(expression: str) -> bool:
    """Return False for an expression that never matches, such as February 30."""
    try:
        return next(CronSim(expression, datetime(2000, 1, 1, tzinfo=UTC)), None) is not None
    except CronSimError:
        return False


@lru_cache(maxsize=1024)
def _normalize(cron: str) -> str:
    """Rewrite an expression for cronsim, whose weekdays are 0-7, so that `1/3` does not wrap around to Sunday."""
    *fields, days = re.split(" +", cron)
    return " ".join([*fields, re.sub(r"(?<![-\w])(\w+)/", r"\1-6/", days)])


@lru_cache(maxsize=64)
def _load_zone(name: str) -> ZoneInfo:
    return ZoneInfo(name or UTC_ZONE)


@lru_cache(maxsize=1024)
def _is_valid(cron: str) -> bool:
    fields = re.split(" +", cron)
    return len(fields) == len(_FIELDS) and all(
        _is_valid_item(item, *bounds)
        for field, bounds in zip(fields, _FIELDS, strict=True)
        for item in field.split(",")
    )


def _explain_invalid(cron: str) -> str:
    fields = re.split(" +", cron)
    if cron.startswith("@"):
        return f"Workflow files cannot use {fields[0]}: write five fields, such as '0 0 * * *' for a daily run"
    if cron != cron.strip():
        return "Remove the whitespace at its start or end"
    if unusual := re.search("[^ -~]", cron):
        return f"It contains the character U+{ord(unusual[0]):04X}: use only plain spaces, hyphens and digits"
    if len(fields) != len(_FIELDS):
        return f"Found {len(fields)} fields instead of {len(_FIELDS)}"
    name, item, bounds = next(
        (name, item, bounds)
        for name, field, bounds in zip(_FIELD_NAMES, fields, _FIELDS, strict=True)
        for item in field.split(",")
        if not _is_valid_item(item, *bounds)
    )
    return f"The {name} field has the invalid value {item[:_DIGITS_MAX]!r}: {_explain_item(item, *bounds)}"


def _explain_item(item: str, minimum: int, maximum: int, names: tuple[str, ...]) -> str:
    values = item.partition("/")[0]
    if _is_valid_item(values, minimum, maximum, names):
        return "a step must be a positive number"
    start, _, end = values.partition("-")
    if _is_valid_item(f"{end}-{start}", minimum, maximum, names):
        return f"a range must ascend, so write {start}-{maximum},{minimum}-{end} for {values}"
    note = ", and Sunday is 0" if names == _DAY_NAMES else ""
    return f"its range is {minimum}-{maximum}{note}"


def _is_valid_item(item: str, minimum: int, maximum: int, names: tuple[str, ...]) -> bool:
    """Return whether the item is `*`, a value or a range, optionally followed by `/` and a step."""
    first, slash, step = item.partition("/")
    if slash and not _parse_number(step):
        return False
    if first == "*":
        return True
    start, dash, end = first.partition("-")
    values = [
        names.index(bound.upper()) + minimum if bound.upper() in names else _parse_number(bound)
        for bound in (start, end)
    ]
    low, high = values[0], values[1] if dash else values[0]
    return low is not None and high is not None and minimum <= low <= high <= maximum


def _parse_number(text: str) -> int | None:
    return int(text) if text.isascii() and text.isdigit() and len(text) <= _DIGITS_MAX else None
