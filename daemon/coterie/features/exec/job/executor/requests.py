"""Reads what a try has asked for: further items in `$COTERIE_ADD`, and a pause or no retry in `$COTERIE_RETRY`."""

import os
import re
from pathlib import Path
from typing import Final, NamedTuple

from coterie.formats.humanize import format_binary_size
from coterie.lists.records import find_line_problem
from coterie.sandbox.removal import remove_path
from coterie_protocols.errors import UserError

ADDED_BYTES_MAX: Final = 16 * 1024**2
RETRY_BYTES_MAX: Final = 1024


class Retry(NamedTuple):
    pause_s: float = 0.0
    is_final: bool = False


class Requests:
    """The files of one lane. They exist only from a try's first write until they are taken. Methods raise UserError."""

    def __init__(self, directory: Path, *, can_add: bool) -> None:
        self.variables = {"COTERIE_ADD": str(directory / "add"), "COTERIE_RETRY": str(directory / "retry")}
        self._can_add = can_add

    def _take(self, variable: str, bytes_max: int) -> bytes:
        path = self.variables[variable]
        if not os.path.lexists(path):
            return b""
        try:
            with open(os.open(path, os.O_RDONLY | os.O_NONBLOCK), "rb") as file:
                content = file.read(bytes_max + 1) or b""
        except OSError as error:
            raise UserError(f"cannot read ${variable}: {error.strerror}") from None
        finally:
            remove_path(Path(path))
        if len(content) > bytes_max:
            raise UserError(f"it wrote more than {format_binary_size(bytes_max)} to ${variable}")
        return content

    def take_added(self) -> tuple[str, ...]:
        """Return the distinct lines."""
        content = self._take("COTERIE_ADD", ADDED_BYTES_MAX)
        if not content:
            return ()
        lines = (line.strip("\ufeff") for line in re.split(r"[\r\n]+", content.decode(errors="surrogateescape")))
        added = tuple(dict.fromkeys(filter(str.strip, lines)))
        if added and not self._can_add:
            raise UserError("it wrote to $COTERIE_ADD, which works only with a single --each, and not in a group")
        for line in added:
            if problem := find_line_problem(line):
                raise UserError(f"it added a line that {problem}: {line!a}")
        return added

    def take_retry(self) -> Retry:
        """The last line counts."""
        text = self._take("COTERIE_RETRY", RETRY_BYTES_MAX).decode(errors="replace").strip().rpartition("\n")[2]
        if not text:
            return Retry()
        if text.lower() == "never":
            return Retry(is_final=True)
        if re.fullmatch(r"[0-9]+(\.[0-9]*)?", text):
            return Retry(float(text[:20]))
        from coterie.engine.error_classes import parse_retry_after  # slow to import
        from coterie.system.wall_clock import unix_ms

        pause_s = parse_retry_after(text, unix_ms() / 1000)
        if pause_s is None:
            raise UserError(f"$COTERIE_RETRY must have seconds, an HTTP date or `never`, but had {text!a}")
        return Retry(pause_s)
