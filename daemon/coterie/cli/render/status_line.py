"""The last line of a terminal, which shows progress until anything else is printed."""

import sys
import threading

from coterie.cli.render.terminal_text import flatten_line, truncate_middle


class _StatusLine:
    """The cursor stays at the line's start, so that a user's Ctrl-C or a crash overwrites it."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._is_shown = False

    def show(self, text: str, width: int) -> None:
        with self._lock:
            sys.stderr.write(f"\r{truncate_middle(flatten_line(text), width - 1)}\x1b[K\r")
            sys.stderr.flush()
            self._is_shown = True

    def clear(self) -> None:
        with self._lock:
            if self._is_shown:
                sys.stderr.write("\r\x1b[K")
                sys.stderr.flush()
                self._is_shown = False


STATUS_LINE = _StatusLine()
