"""Adds a command's standard output to that of its earlier tries and attempts. See `formats/saved_output.py`.

The runner can pause this process for a save between any two system calls. Bytes therefore never pass through its
memory: each is either in the pipe or in a segment, and the save has both.
"""

import os
from pathlib import Path
from typing import Final

from coterie.features.exec.job.error_lines import write_log
from coterie.features.state.request import request_save
from coterie.formats.saved_output import DIRECTORY, PIPE, SEGMENT_BYTES_MAX, Marker, name_next_segment, select_segments
from coterie.system.pipes import move_to_file
from coterie.system.stop_times import STATE_GRACE_S
from coterie_protocols.errors import UserError

UNCLEAN_RISK: Final = (
    "from a state that it had no chance to put in order; a program that needs a clean shutdown, such as Scrapy, "
    "may skip work, and buffered output may be missing"
)


class SavedCapture:
    """Implements `Capture` for a command with state."""

    def __init__(self, temporary: Path) -> None:
        self._directory = temporary / DIRECTORY
        self._segment: Path | None = None

    def has(self, marker: Marker) -> bool:
        return (self._directory / marker).exists()

    def list_segments(self) -> list[Path]:
        return [self._directory / name for name in select_segments(os.listdir(self._directory))]

    def begin_try(self) -> tuple[int, int]:
        if self.has(Marker.RUNNING):
            write_log(f"warning: the command continues after an unclean stop, {UNCLEAN_RISK}")
            (self._directory / Marker.UNCLEAN).touch()
        (self._directory / Marker.RUNNING).touch()
        (self._directory / Marker.STOPPING).unlink(missing_ok=True)
        read_end = os.open(self._directory / PIPE, os.O_RDONLY | os.O_NONBLOCK)
        return read_end, os.open(self._directory / PIPE, os.O_WRONLY)

    def copy(self, pipe: int, size: int) -> int:
        if self._segment is None or self._segment.stat().st_size >= SEGMENT_BYTES_MAX:
            self._segment = self._directory / name_next_segment(os.listdir(self._directory))
            self._segment.touch()
        with self._segment.open("r+b", buffering=0) as file:  # splice(2) refuses a file in append mode
            file.seek(0, os.SEEK_END)
            return move_to_file(pipe, file.fileno(), size)

    def prepare_stop(self, *, is_timeout: bool) -> float:
        (self._directory / Marker.STOPPING).touch()
        if is_timeout:  # before any other stop, the runner has saved
            try:
                request_save()
            except UserError as error:
                write_log(f"warning: {error.describe()}")
        return STATE_GRACE_S

    def end_try(self, *, is_clean: bool) -> None:
        """If the command had to be killed, both markers stay, and so the save from before the signal stands."""
        if is_clean:
            (self._directory / Marker.RUNNING).unlink()
            (self._directory / Marker.STOPPING).unlink(missing_ok=True)
