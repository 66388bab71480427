"""The wall clock. It is only used for display and for schedules, never for other decisions."""

import time
from datetime import UTC, datetime
from typing import Final

YEAR_9999_MS: Final = 253_402_300_799_999
"""The latest time that RFC 3339 can represent, in Unix milliseconds."""


def unix_ms() -> int:
    """Return the current Unix time in milliseconds."""
    return time.time_ns() // 1_000_000


def format_rfc3339(ms: int) -> str:
    """Format Unix milliseconds as RFC 3339 in UTC, such as `2026-11-21T14:31:00.123Z`.

    Times outside the years 1970 to 9999, which a peer's faulty clock can produce, are clamped.
    """
    seconds, millis = divmod(min(max(ms, 0), YEAR_9999_MS), 1000)
    return f"{datetime.fromtimestamp(seconds, UTC):%Y-%m-%dT%H:%M:%S}.{millis:03}Z"


def format_forge_time(ms: int) -> str:
    """Format Unix milliseconds in whole seconds, as GitHub does. jq's `fromdate` accepts nothing else."""
    return format_rfc3339(ms).partition(".")[0] + "Z"
