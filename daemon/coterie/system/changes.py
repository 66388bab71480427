"""Change notifications.

Repeated changes are coalesced, so a slow watcher never blocks the sender and still sees the latest changes.
"""

from collections.abc import AsyncIterator, Generator, Iterable
from contextlib import contextmanager
from itertools import islice
from typing import Generic, TypeVar

import trio

Change = TypeVar("Change")


class Watcher(AsyncIterator[Change]):
    """An async iterator over the changes in `pending` that one subscriber has not seen yet.

    This is not an async generator, because the garbage collector would finalize an unfinished one outside any task.
    """

    def __init__(self) -> None:
        self.pending: dict[Change, None] = {}
        self._wakeup = trio.Event()

    def notify(self, changes: Iterable[Change]) -> None:
        """Queue `changes` and wake the watcher, even if `changes` is empty."""
        self.pending.update(dict.fromkeys(changes))
        self._wakeup.set()

    def take(self, count: int) -> list[Change]:
        """Remove and return up to `count` changes, oldest first."""
        changes = list(islice(self.pending, count))
        for change in changes:
            del self.pending[change]
        return changes

    async def wait(self) -> None:
        """Wait until there has been a notification since the previous call."""
        await self._wakeup.wait()
        self._wakeup = trio.Event()

    async def __anext__(self) -> Change:
        while not self.pending:
            await self.wait()
        return self.take(1)[0]


class ChangeNotifier(Generic[Change]):
    """The set of watchers for one source of changes."""

    def __init__(self) -> None:
        self.watchers: set[Watcher[Change]] = set()

    def notify(self, *changes: Change) -> None:
        """Notify all watchers."""
        for watcher in self.watchers:
            watcher.notify(changes)

    @contextmanager
    def watch(self) -> Generator[Watcher[Change]]:
        """Yield a watcher that receives changes until the context exits."""
        watcher = Watcher[Change]()
        self.watchers.add(watcher)
        try:
            yield watcher
        finally:
            self.watchers.discard(watcher)
