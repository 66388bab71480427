"""Parsing of job logs. Each line starts with a timestamp, optionally followed by a marker such as `##[group]`."""

from collections.abc import Iterable, Iterator
from typing import Final

TIMESTAMP_CHARS: Final = len("2026-11-21T14:31:00.123Z ")
GROUP: Final = "##[group]"
END_GROUP: Final = "##[endgroup]"
ARTIFACT_UNAVAILABLE: Final = "Unable to download the artifact"
"""The start of the error of a step that needs an artifact that no reachable member has."""


def extract_step_lines(log: Iterable[str], started_at: str, ended_at: str, prefix: str = "") -> list[str]:
    """Return a step's output between two RFC 3339 timestamps, without the runner's header group.

    `prefix` selects the job's lines in the combined log of a run.
    """
    lines = list(_filter_by_time(log, started_at, ended_at, prefix))
    heading = next((index for index, line in enumerate(lines) if line.startswith(GROUP)), None)
    if heading is None:
        return lines
    return lines[next((i for i, line in enumerate(lines) if i > heading and line.startswith(END_GROUP)), -1) + 1 :]


def _filter_by_time(log: Iterable[str], started_at: str, ended_at: str, prefix: str) -> Iterator[str]:
    has_failed = False
    for line in log:
        timestamp = line[: TIMESTAMP_CHARS - 1]
        if started_at <= timestamp <= ended_at and line.startswith(prefix, TIMESTAMP_CHARS):
            text = line[TIMESTAMP_CHARS + len(prefix) :]
            if has_failed and timestamp == ended_at and text.startswith((GROUP, "Skipped ")):
                return  # the next step began in the same millisecond
            has_failed = has_failed or text.startswith("##[error]")
            yield text
