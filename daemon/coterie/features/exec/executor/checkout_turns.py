"""Keeps the files of tries apart when a path from the set-up leads back to the checkout.

Tries normally run at once, each in its own tree, and nothing writes to the checkout's output directories. A path such
as `build/../out`, or one that a virtual environment has recorded, does. Nobody can tell which try such a file belongs
to, so from then on, tries run in the checkout itself, one at a time.
"""

import threading
from collections.abc import Callable, Generator
from contextlib import contextmanager


class CheckoutTurns:
    """`has_stray_files` looks into the checkout's output directories. Only a try that runs alone empties them."""

    def __init__(self, has_stray_files: Callable[[], bool]) -> None:
        self._has_stray_files = has_stray_files
        self._changed = threading.Condition()
        self._running_count = 0
        self._is_required = False

    @contextmanager
    def take(self) -> Generator[bool]:
        """Wait until a try may start. Yield True if it must use the checkout, which it then has to itself."""
        with self._changed:
            self._changed.wait_for(lambda: not self._is_required or not self._running_count)
            self._running_count += 1
            is_alone = self._is_required
        try:
            yield is_alone
        finally:
            with self._changed:
                self._running_count -= 1
                self._changed.notify_all()

    def is_try_doubtful(self) -> bool:
        """Return whether a try that has just ended in its own tree may have left files in the checkout."""
        with self._changed:
            self._is_required = self._is_required or self._has_stray_files()
            return self._is_required
