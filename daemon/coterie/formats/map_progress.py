"""What a batch of a distributed map reports about its items, while it runs and in its output `progress`."""

from dataclasses import dataclass
from typing import Final

FAILURES_MAX: Final = 10
"""The number of failed items that a batch describes."""
TEXT_CHARS_MAX: Final = 300
REPORT_INTERVAL_S: Final = 2.0


@dataclass(frozen=True, slots=True)
class FailedItem:
    """An item of a map, with the start of its input as JSON, and of its last error."""

    index: int
    input: str
    error: str


@dataclass(frozen=True, slots=True)
class BatchProgress:
    """`done` includes the items that were `restored` from an earlier attempt."""

    done: int = 0
    failed: int = 0
    restored: int = 0
    failures: tuple[FailedItem, ...] = ()
    total: int = 0
    """The number of all items, which only a dispatcher reports."""
    output_bytes: int | None = None
