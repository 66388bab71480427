"""What the ledger and the pilots say to each other about items."""

from dataclasses import dataclass
from enum import StrEnum


@dataclass(frozen=True, slots=True)
class Try:
    """One start of an item. The output of a failure is needed only if the try `is_last`."""

    position: int
    number: int
    is_last: bool
    is_skipped: bool = False
    """Whether it is to be recorded as killed without starting, because it has already cost its group a pilot."""
    spent_s: float = 0.0
    """How long ago the item's first failed try was granted, as far as this dispatcher knows."""
    errors: tuple[str, ...] = ()
    """The latest `Retry.error` values of the item, as far as this dispatcher knows."""


@dataclass(frozen=True, slots=True)
class Retry:
    """What a failed try has chosen for the next one. The ledger passes the `error` on without reading it."""

    delay_s: float
    error: str


class Step(StrEnum):
    """What a lease does with the output directories of its lane."""

    SEPARATE = "separate"
    """Each try gets empty ones, and returns its own record."""
    OPEN_GROUP = "open"
    """They are emptied, and then shared by the tries of this lease and the following ones."""
    CONTINUE_GROUP = "continue"
    CLOSE_GROUP = "close"
    """Nothing runs, and the records of the whole group are returned."""


@dataclass(frozen=True, slots=True)
class Lease:
    """The tries that one lane runs in sequence. The lane gives back those that it does not start soon.

    `request` is the pilot's own number for it, so it keeps its meaning for the dispatcher's successor.
    """

    request: int
    lane: int
    tries: tuple[Try, ...]
    step: Step = Step.SEPARATE


class Verdict(StrEnum):
    SUCCEEDED = "succeeded"
    FAILED = "failed"
    FINAL = "final"
    """It has failed, and has asked for no retry."""
    KILLED = "killed"
    """It was the only try on its pilot when all of that job's processes were killed, as at the memory limit."""
    KILLED_WITH_OTHERS = "killed-with-others"
    """It may be innocent, so the try does not count, and is repeated alone."""


@dataclass(frozen=True, slots=True)
class Accepted:
    """The decision that a try is the result of its item."""

    position: int
    tries: int
    is_repeated: bool
    """See `Row.is_repeated`."""
