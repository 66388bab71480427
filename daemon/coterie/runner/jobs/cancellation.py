"""Graceful cancellation: interrupts a job but lets its `always()` steps run."""

import math
from collections.abc import Generator
from contextlib import contextmanager

import trio


class Cancellation:
    """A cancellation request for a run or a job.

    Unlike a trio cancel scope, it interrupts only the work inside `interruptible`, so the caller can still run cleanup
    such as `always()` steps. A request propagates to every child.
    """

    def __init__(self) -> None:
        self.reason: str | None = None
        self._scopes: set[trio.CancelScope] = set()
        self._children: set[Cancellation] = set()

    def request(self, reason: str) -> None:
        """Interrupt the running work. Only the first request's reason is recorded."""
        if self.reason is not None:
            return
        self.reason = reason
        for scope in self._scopes:
            scope.cancel()
        for child in tuple(self._children):
            child.request(reason)

    @contextmanager
    def interruptible(self, deadline: float = math.inf) -> Generator[trio.CancelScope]:
        """Interrupt the block when cancellation is requested, or at `deadline` (on trio's clock)."""
        with trio.CancelScope(deadline=deadline) as scope:
            if self.reason is not None:
                scope.cancel()
            self._scopes.add(scope)
            try:
                yield scope
            finally:
                self._scopes.discard(scope)

    @contextmanager
    def create_child(self) -> Generator["Cancellation"]:
        """Yield a child that can be cancelled on its own, and is also cancelled with this one."""
        child = Cancellation()
        self._children.add(child)
        if self.reason is not None:
            child.request(self.reason)
        try:
            yield child
        finally:
            self._children.discard(child)
