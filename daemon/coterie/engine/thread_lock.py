"""A lock that lets one thread at a time use an engine, because each execution belongs to one thread's event loop.

Web servers such as Flask's handle requests in arbitrary threads. Within one thread, an engine can run any number of
executions concurrently.
"""

from collections import deque
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from threading import Event, Lock, get_ident
from typing import Final

import anyio
import anyio.to_thread

from coterie_protocols.errors import UserError

WAITING_MAX: Final = 1000
"""The maximum number of threads waiting for one engine. Each occupies a helper thread while it waits."""


class EngineThreadLock:
    """A reentrant FIFO lock owned by a thread. `_uses` counts the active calls in the owning thread."""

    def __init__(self) -> None:
        self._lock = Lock()
        self._owner = 0
        self._uses = 0
        self._waiting: deque[tuple[int, Event]] = deque()

    @asynccontextmanager
    async def hold(self) -> AsyncGenerator[None]:
        """Wait for the lock and hold it. Raise UserError if too many threads are already waiting."""
        granted = self._enter(get_ident())
        if granted is not None:
            try:
                await anyio.to_thread.run_sync(granted.wait, abandon_on_cancel=True)
            except BaseException:
                self._cancel_wait(granted)
                raise
        try:
            yield
        finally:
            self._leave()

    def check(self) -> None:
        """Raise UserError if another thread holds the lock.

        That thread's executions cannot be controlled from the current thread.
        """
        if self._uses and self._owner != get_ident():
            raise UserError(
                "another thread is using this engine, and its executions belong to that thread's event loop",
                "make the call from that event loop, for example with anyio.from_thread.run",
            )

    def _enter(self, thread: int) -> Event | None:
        """Acquire the lock and return None, or return an event that is set when the lock is granted."""
        with self._lock:
            if self._uses and self._owner != thread:
                if len(self._waiting) >= WAITING_MAX:
                    raise UserError(
                        f"{WAITING_MAX} threads are already waiting for this engine", "use one engine per process"
                    )
                self._waiting.append((thread, event := Event()))
                return event
            self._owner = thread
            self._uses += 1
            return None

    def _leave(self) -> None:
        with self._lock:
            self._uses -= 1
            if not self._uses and self._waiting:
                # Admit all calls of the next thread together, because they run concurrently in its event loop.
                self._owner = self._waiting[0][0]
                granted = [event for thread, event in self._waiting if thread == self._owner]
                self._waiting = deque(waiter for waiter in self._waiting if waiter[0] != self._owner)
                self._uses = len(granted)
                for event in granted:
                    event.set()

    def _cancel_wait(self, event: Event) -> None:
        """Remove a cancelled waiter, releasing the lock if it had just been granted."""
        with self._lock:
            granted = event.is_set()
            if not granted:
                self._waiting = deque(waiter for waiter in self._waiting if waiter[1] is not event)
                event.set()  # unblocks the helper thread
        if granted:
            self._leave()
