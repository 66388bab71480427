"""Parsing of human-readable durations and sizes: `30s`, `1h30m`, `512MB`, `2GiB`."""

import math
import re
from contextlib import suppress
from typing import Annotated, Final

from pydantic import BeforeValidator, Field, WithJsonSchema

_UNITS: Final = {
    "ms msec millisecond milliseconds": 0.001,
    "s sec secs second seconds": 1.0,
    "m min mins minute minutes": 60.0,
    "h hr hrs hour hours": 3600.0,
    "d day days": 86_400.0,
    "w week weeks": 604_800.0,
}
_SECONDS: Final = {name: seconds for names, seconds in _UNITS.items() for name in names.split()}
_BYTES: Final = {
    "": 1, "b": 1, "kb": 10**3, "mb": 10**6, "gb": 10**9, "tb": 10**12,
    "k": 10**3, "m": 10**6, "g": 10**9, "t": 10**12,
    "kib": 2**10, "mib": 2**20, "gib": 2**30, "tib": 2**40,
    "ki": 2**10, "mi": 2**20, "gi": 2**30, "ti": 2**40,
}  # fmt: skip
_PART: Final = re.compile(rf"([0-9]+(?:\.[0-9]+)?) ?({'|'.join(_SECONDS)})(?![a-z])")
_DURATION: Final = re.compile(rf"(?:{_PART.pattern}\s*)+")
_RATE: Final = re.compile(r"([0-9]{1,9}(?:\.[0-9]+)?) */ *(.+)")
_SIZE: Final = re.compile(r"([0-9]+(?:\.[0-9]+)?)\s*([a-zA-Z]*)")


def parse_duration_s(value: object) -> float:
    """Convert a number, or a string such as `90`, `1h30m` or `30 days`, to seconds. Raise ValueError if invalid."""
    if isinstance(value, int | float) and not isinstance(value, bool):
        seconds = float(value)
    elif isinstance(value, str) and _DURATION.fullmatch(text := _lower_words(value.strip())):
        seconds = math.fsum(float(amount) * _SECONDS[unit] for amount, unit in _PART.findall(text))
    elif isinstance(value, str) and re.fullmatch(r"[0-9]+(\.[0-9]+)?", value.strip()):
        seconds = float(value)
    else:
        raise ValueError(f"should be a duration such as 30s, 5m or 1h30m, not {value!r}")
    if not math.isfinite(seconds) or seconds < 0:
        raise ValueError(f"should be a duration of 0 or more, not {value!r}")
    return seconds


def parse_rate(value: object) -> float:
    """Convert a string such as `10/s` or `100/5m` to a number per second. Raise ValueError if invalid."""
    if match := _RATE.fullmatch(str(value).strip()):
        count, period = match.groups()
        with suppress(ValueError, ZeroDivisionError):
            if rate := float(count) / parse_duration_s(period if period[0].isdigit() else f"1{period}"):
                return rate
    raise ValueError(f"should be a rate above 0 such as '10/s', '30/m' or '100/15m', not {value!r}")


def _lower_words(text: str) -> str:
    """Convert units to lower case, except for a lone M, which could mean months."""
    return re.sub(r"[A-Za-z]+", lambda unit: unit[0] if unit[0] == "M" else unit[0].lower(), text)


def parse_size_bytes(value: object) -> int:
    """Convert a number, or a string such as `512MB` (10⁶) or `2GiB` (2³⁰), to bytes. Raise ValueError if invalid."""
    if isinstance(value, int | float) and not isinstance(value, bool) and math.isfinite(value) and value >= 0:
        return round(value)
    match = _SIZE.fullmatch(value.strip()) if isinstance(value, str) else None
    factor = _BYTES.get(match[2].lower()) if match else None
    if match is None or factor is None:
        raise ValueError(f"should be a size such as 512MB or 2GiB, not {value!r}")
    return round(float(match[1]) * factor)


Duration = Annotated[
    float,
    BeforeValidator(parse_duration_s),
    WithJsonSchema(
        {"anyOf": [{"type": "number", "minimum": 0}, {"type": "string", "pattern": "^([0-9.]+(ms|[smhdw])? ?)+$"}]}
    ),
]
"""A duration in seconds."""

PositiveDuration = Annotated[Duration, Field(gt=0)]
"""A duration in seconds that is greater than zero."""

Size = Annotated[
    int,
    BeforeValidator(parse_size_bytes),
    WithJsonSchema(
        {"anyOf": [{"type": "integer", "minimum": 0}, {"type": "string", "pattern": "^[0-9.]+ ?[kKmMgGtT]?i?[bB]?$"}]}
    ),
]
"""An amount of memory or disk space in bytes."""

Rate = Annotated[float, BeforeValidator(parse_rate), WithJsonSchema({"type": "string", "pattern": "/"})]
