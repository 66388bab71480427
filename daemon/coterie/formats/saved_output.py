"""The directory in which a command with state keeps its standard output. See SPEC.md section 7.13.

The command writes to the FIFO `PIPE`, and its launcher moves the bytes to numbered segments. Only the last segment
grows, so a save reads no other again. The runner saves the directory with the state.
"""

from collections.abc import Iterable
from enum import StrEnum
from typing import Final

OUTPUTS_INPUT: Final = "command-outputs"
"""The input of `coterie/state` that asks for this. It is a JSON list of further directories to save."""
DIRECTORY: Final = ".coterie-output"
"""It is in RUNNER_TEMP, and hidden because that is also the command's TMPDIR."""
PIPE: Final = "pipe"
UNREAD: Final = "unread"
"""Has a copy of what was in the pipe at the last save. A restore makes it the last segment."""
SEGMENT_BYTES_MAX: Final = 1024**2
_SEGMENT_PREFIX: Final = "stdout-"


class Marker(StrEnum):
    """The names of empty files, which are saved like the segments."""

    RUNNING = "running"
    """The command has started, and has not exited in good order."""
    STOPPING = "stopping"
    """It has been told to stop. Its files may be half written, so nothing is saved unless it asks."""
    UNCLEAN = "unclean"
    """At some time, it has continued from the files of a command that was still running."""
    INCOMPLETE = "incomplete"
    """The state was restored, but the output that belongs to it was lost."""
    MISMATCHED = "mismatched"
    """It has continued from a version of its named state that the saved output does not belong to."""


def select_segments(names: Iterable[str]) -> list[str]:
    return sorted(name for name in names if name.startswith(_SEGMENT_PREFIX))


def name_next_segment(names: Iterable[str]) -> str:
    return f"{_SEGMENT_PREFIX}{len(select_segments(names)):09}"
