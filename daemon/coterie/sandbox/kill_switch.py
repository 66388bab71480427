"""Ends the grace periods of a job that must stop at once."""

from collections.abc import Generator
from contextlib import contextmanager

import trio


class KillSwitch:
    """Reaches the waits of a stopping job, which are shielded from cancellation and may already have begun."""

    def __init__(self) -> None:
        self._is_triggered = False
        self._scopes: set[trio.CancelScope] = set()

    def trigger(self) -> None:
        """End the current grace periods, and skip all later ones."""
        self._is_triggered = True
        for scope in self._scopes:
            scope.cancel()

    @contextmanager
    def allow_grace(self) -> Generator[None]:
        """Interrupt the block when the switch is triggered."""
        with trio.CancelScope() as scope:
            if self._is_triggered:
                scope.cancel()
            self._scopes.add(scope)
            try:
                yield
            finally:
                self._scopes.remove(scope)
