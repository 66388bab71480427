"""Graceful cancellation, which interrupts a job but lets its `always()` steps run, and the job's timeouts."""

import math
from collections.abc import Generator
from contextlib import contextmanager

import trio


class Cancellation:
    """A cancellation request for a run or a job.

    Unlike a trio cancel scope, it interrupts only the work inside `interruptible`, so the caller can still run cleanup
    such as `always()` steps.
    """

    def __init__(self) -> None:
        self.reason: str | None = None
        self._scopes: set[trio.CancelScope] = set()

    def request(self, reason: str) -> None:
        """Interrupt the running work. Only the first request's reason is recorded."""
        if self.reason is not None:
            return
        self.reason = reason
        for scope in self._scopes:
            scope.cancel()

    @contextmanager
    def interruptible(self) -> Generator[trio.CancelScope]:
        """Interrupt the block when cancellation is requested."""
        with trio.CancelScope() as scope:
            if self.reason is not None:
                scope.cancel()
            self._scopes.add(scope)
            try:
                yield scope
            finally:
                self._scopes.discard(scope)


class Timeouts:
    """The timeouts of a job and its running steps. They stand still while the job is paused."""

    def __init__(self) -> None:
        self._remaining_s: dict[trio.CancelScope, float] = {}
        self._suspensions = 0

    @contextmanager
    def limit(self, seconds: float) -> Generator[trio.CancelScope]:
        """Interrupt the block once the job has run for `seconds`."""
        with trio.move_on_after(math.inf if self._suspensions else seconds) as scope:
            self._remaining_s[scope] = seconds
            try:
                yield scope
            finally:
                del self._remaining_s[scope]

    @contextmanager
    def suspend(self) -> Generator[None]:
        if not self._suspensions:
            for scope in self._remaining_s:
                self._remaining_s[scope], scope.deadline = scope.deadline - trio.current_time(), math.inf
        self._suspensions += 1
        try:
            yield
        finally:
            self._suspensions -= 1
            if not self._suspensions:
                for scope, remaining_s in self._remaining_s.items():
                    scope.deadline = trio.current_time() + remaining_s
