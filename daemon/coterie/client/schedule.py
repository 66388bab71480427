"""Parses and validates the schedule options of `register`."""

import os
import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from difflib import get_close_matches
from typing import TYPE_CHECKING, Any, Final, Literal, Required, TypedDict, get_args

from coterie_protocols.errors import UserError

if TYPE_CHECKING:
    from coterie_protocols.clock.ops import MissedRunPolicy, OverlapPolicy

CRON_FIELDS: Final = ("minute", "hour", "day of month", "month", "day of week")
CRON_EXAMPLE: Final = "'0 3 * * *' runs daily at 03:00"


class ScheduleOptions(TypedDict, total=False):
    """The keyword arguments of `register`. See `Client.register` for their meaning."""

    cron: Required[str | Sequence[str]]
    timezone: str
    runs_on: str | Sequence[str]
    python: str | os.PathLike[str] | None
    env: Mapping[str, str] | None
    missed: "MissedRunPolicy"
    overlap: "OverlapPolicy"
    placement: Literal["run", "job"]


@dataclass(frozen=True, slots=True, kw_only=True)
class Schedule:
    """When and where a workflow runs. Without `labels`, it runs on this machine."""

    crons: tuple[str, ...]
    timezone: str
    labels: tuple[str, ...]
    python: str | None
    env: Mapping[str, str]
    missed: "MissedRunPolicy"
    overlap: "OverlapPolicy"
    placement: Literal["run", "job"]


def parse_schedule(options: ScheduleOptions) -> Schedule:
    """Parse the options. Raise UserError with the name of the invalid argument and a suggested fix."""
    from coterie_protocols.clock.ops import MissedRunPolicy, OverlapPolicy

    unknown = sorted(options.keys() - ScheduleOptions.__annotations__.keys())
    if unknown:
        raise _build_error(
            f"unknown argument {unknown[0]}=", f"valid arguments: {', '.join(ScheduleOptions.__annotations__)}"
        )
    labels = _parse_strings("runs_on", options.get("runs_on", ()), "a machine label, such as 'gpu'")
    python = options.get("python")
    return Schedule(
        crons=_parse_crons(options.get("cron", ())),
        timezone=_parse_timezone(options.get("timezone") or ""),
        labels=labels,
        python=None if python is None else _parse_interpreter(python, bool(labels)),
        env=_parse_env(options.get("env") or {}),
        missed=_parse_choice("missed", options.get("missed", "latest"), get_args(MissedRunPolicy)),
        overlap=_parse_choice("overlap", options.get("overlap", "allow"), get_args(OverlapPolicy)),
        placement=_parse_choice("placement", options.get("placement", "run"), ("run", "job")),
    )


def _build_error(message: str, hint: str) -> UserError:
    return UserError(f"register: {message}", hint)


def _parse_strings(argument: str, value: object, expected: str) -> tuple[str, ...]:
    items = (value,) if isinstance(value, str) or not isinstance(value, Iterable) else tuple(value)
    for item in items:
        if not isinstance(item, str) or not item:
            raise _build_error(f"{argument} cannot be {item!r}", f"pass {expected}; use a list for several")
    return items


def _normalize_cron(cron: str) -> list[str]:
    """Split an expression into fields, and translate crontab(5) forms that GitHub's syntax lacks."""
    from coterie_protocols.scheduling.triggers.cron import CRON_ALIASES

    fields = CRON_ALIASES.get(cron.strip().lower(), cron).split()
    if len(fields) == len(CRON_FIELDS):
        fields[-1] = ",".join(map(_replace_weekday_seven, fields[-1].split(",")))
    return fields


def _replace_weekday_seven(item: str) -> str:
    """Rewrite a weekday or range that ends in 7, which is Sunday."""
    match = re.fullmatch(r"(?:([0-7])-)?7(?:/([1-7]))?", item)
    if match is None:
        return item
    return ",".join(map(str, sorted({day % 7 for day in range(int(match[1] or 7), 8, int(match[2] or 1))})))


def _parse_crons(value: object) -> tuple[str, ...]:
    from coterie_protocols.scheduling.triggers.cron import check_schedule

    expressions = _parse_strings("cron", value, f"a cron expression: {CRON_EXAMPLE}")
    if not expressions:
        raise _build_error("cron= is required", f"add cron='0 3 * * *': {CRON_EXAMPLE}")
    schedules = [_normalize_cron(cron) for cron in expressions]
    for cron, fields in zip(expressions, schedules, strict=True):
        if len(fields) != len(CRON_FIELDS):
            raise _build_error(
                f"invalid cron={cron!r}", f"expected five fields ({', '.join(CRON_FIELDS)}): {CRON_EXAMPLE}"
            )
        for index, (name, field) in enumerate(zip(CRON_FIELDS, fields, strict=True)):
            if check_schedule(" ".join([*["*"] * index, field, *["*"] * (len(CRON_FIELDS) - index - 1)])):
                raise _build_error(
                    f"cron={cron!r}: invalid {name} {field!r}",
                    f"the fields are {', '.join(CRON_FIELDS)}: {CRON_EXAMPLE}",
                )
    return tuple(" ".join(fields) for fields in schedules)


def _parse_timezone(value: object) -> str:
    from coterie_protocols.scheduling.triggers.cron import check_schedule

    name = str(value)
    if not name or (isinstance(value, str) and not check_schedule("* * * * *", name)):
        return name
    suggestion = _suggest_timezone(name)
    hint = (
        f"use timezone={suggestion!r}" if suggestion else "use an IANA time zone name, such as timezone='Europe/Berlin'"
    )
    raise _build_error(f"timezone={value!r} is not a valid time zone", hint)


def _suggest_timezone(name: str) -> str | None:
    """Suggest a zone, such as `Europe/Berlin` for "Berlin" or "europe/berln". Abbreviations do not match."""
    from zoneinfo import available_timezones

    zones = {zone.lower(): zone for zone in sorted(available_timezones()) if "/" in zone}
    normalized = name.strip().lower().replace(" ", "_")
    for lowercase, zone in zones.items():
        if normalized in (lowercase, lowercase.rpartition("/")[2]):
            return zone
    matches = get_close_matches(normalized, zones, 1, 0.8)
    return zones[matches[0]] if matches else None


def _parse_interpreter(value: Any, is_remote: bool) -> str:
    try:
        path = os.fspath(value)
    except TypeError:
        path = ""
    if not isinstance(path, str) or not path:
        raise _build_error(f"python={value!r} is not a path", "pass the path of an interpreter: '/opt/etl/bin/python'")
    if os.path.isabs(path) and not is_remote and not os.path.exists(path):
        raise _build_error(f"python={path!r} does not exist on this machine", "omit it to use the current interpreter")
    return path


def _parse_env(env: object) -> dict[str, str]:
    if not isinstance(env, Mapping):
        raise _build_error(f"env={env!r} is not a mapping", "use env={'NAME': 'value'}")
    for name, value in env.items():
        if not isinstance(name, str) or not name or "=" in name:
            raise _build_error(f"env={{{name!r}: ...}} has an invalid variable name", "use env={'NAME': 'value'}")
        if not isinstance(value, str | int | float):
            raise _build_error(
                f"env={{{name!r}: {value!r}}} is not a string", f"use env={{{name!r}: {str(value or '')!r}}}"
            )
    return dict(env)


def _parse_choice(argument: str, value: Any, choices: tuple[str, ...]) -> Any:
    if value not in choices:
        raise _build_error(f"{argument}={value!r} is invalid", f"use one of {', '.join(map(repr, choices))}")
    return value
