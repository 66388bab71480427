"""The lines of a job's log: each begins with its time, and some with a mark that says what they are."""

from collections.abc import Iterable, Iterator
from typing import Final

TIMESTAMP_CHARS: Final = len("2026-11-21T14:31:00.123Z ")
GROUP: Final = "##[group]"
END_GROUP: Final = "##[endgroup]"


def lines_of_step(log: Iterable[str], begun: str, ended: str, prefix: str = "") -> list[str]:
    """Finds what a step printed between two RFC 3339 times, without what the runner says of it before.

    `prefix` begins the lines of its job in the log of a whole run.
    """
    lines = list(_between(log, begun, ended, prefix))
    heading = next((index for index, line in enumerate(lines) if line.startswith(GROUP)), None)
    if heading is None:
        return lines
    return lines[next((i for i, line in enumerate(lines) if i > heading and line.startswith(END_GROUP)), -1) + 1 :]


def _between(log: Iterable[str], begun: str, ended: str, prefix: str) -> Iterator[str]:
    for line in log:
        if begun <= line[: TIMESTAMP_CHARS - 1] <= ended and line.startswith(prefix, TIMESTAMP_CHARS):
            yield line[TIMESTAMP_CHARS + len(prefix) :]
