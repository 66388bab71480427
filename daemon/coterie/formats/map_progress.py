"""What a list, or a batch of a distributed map, reports about its items: while it runs and in its output `progress`."""

import json
from dataclasses import asdict, dataclass, replace
from typing import Final, Literal

FAILURES_MAX: Final = 10
"""The number of failed items that a batch describes, and the number of errors that a list does."""
EXAMPLES_MAX: Final = 5
"""The number of items and of machines that are named for one error."""
TEXT_CHARS_MAX: Final = 300
REPORT_INTERVAL_S: Final = 2.0
TIME_MS_MAX: Final = 2**53

Activity = Literal["preparing", "ready", "absent"]


@dataclass(frozen=True, slots=True)
class FailedItem:
    """An item of a map, with the start of its input as JSON, and of its last error."""

    index: int
    input: str
    error: str


@dataclass(frozen=True, slots=True)
class NamedItem:
    """The start of an item's text. A command's items have the `number` of `{#}`, and those of a map their index.

    `record` is the number of results that were committed before its own.
    """

    number: int
    text: str
    record: int = 0


@dataclass(frozen=True, slots=True)
class ErrorGroup:
    """The `count` items that have failed with the same error, in which `{}` is the item.

    Only the first `machines` and `examples` are listed.
    """

    error: str
    count: int
    machines: tuple[str, ...]
    examples: tuple[NamedItem, ...]


@dataclass(frozen=True, slots=True)
class MachineShare:
    """A machine's part in a list. By its own clock, it has finished its items between `first_ms` and `last_ms`.

    `running` is the number of its items in progress.
    """

    name: str
    done: int = 0
    failed: int = 0
    first_ms: int = 0
    last_ms: int = 0
    activity: Activity = "absent"
    running: int = 0


@dataclass(frozen=True, slots=True)
class BatchProgress:
    """`done` includes the items that were `restored` from an earlier attempt."""

    done: int = 0
    failed: int = 0
    restored: int = 0
    failures: tuple[FailedItem, ...] = ()
    total: int = 0
    """The number of all items. Only a dispatcher reports this and the following."""
    output_bytes: int | None = None
    errors: tuple[ErrorGroup, ...] = ()
    machines: tuple[MachineShare, ...] = ()
    history: tuple[tuple[int, int], ...] = ()
    """Times in Unix milliseconds, each with the number of items that had finished."""
    current: tuple[tuple[str, NamedItem], ...] = ()
    """Some items in progress, with their machines. Their text is not masked, so no view of a run has them."""
    has_outputs: bool = False

    def encode_output(self, chars_max: int) -> str:
        """Shorten the longest lists until the JSON fits."""
        fields = asdict(replace(self, current=()))
        while len(text := json.dumps(fields)) > chars_max:
            longest = max(("failures", "errors", "machines", "history"), key=lambda name: len(json.dumps(fields[name])))
            fields[longest] = fields[longest][:-1]
        return text
