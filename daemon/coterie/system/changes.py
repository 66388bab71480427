"""Tells watchers what changed. A slow watcher misses repetitions, never the last word, and holds nobody up."""

from collections.abc import AsyncIterator, Generator, Iterable
from contextlib import contextmanager
from itertools import islice
from typing import Generic, TypeVar

import trio

Change = TypeVar("Change")


class Watcher(AsyncIterator[Change]):
    """The changes that a watcher has yet to hear of, in `pending`.

    No generator: one that is left unfinished would be ended by the garbage collector, in no task at all.
    """

    def __init__(self) -> None:
        self.pending: dict[Change, None] = {}
        self._news = trio.Event()

    def tell(self, changes: Iterable[Change]) -> None:
        """Something happened, which may be no change that has a name."""
        self.pending.update(dict.fromkeys(changes))
        self._news.set()

    def take(self, count: int) -> list[Change]:
        """At most `count` of the changes, the longest known first."""
        taken = list(islice(self.pending, count))
        for change in taken:
            del self.pending[change]
        return taken

    async def wait(self) -> None:
        """Returns when something has happened since the last time."""
        await self._news.wait()
        self._news = trio.Event()

    async def __anext__(self) -> Change:
        while not self.pending:
            await self.wait()
        return self.take(1)[0]


class Changes(Generic[Change]):
    """The watchers of one thing."""

    def __init__(self) -> None:
        self.watchers: set[Watcher[Change]] = set()

    def tell(self, *changes: Change) -> None:
        """Tells all watchers."""
        for watcher in self.watchers:
            watcher.tell(changes)

    @contextmanager
    def watch(self) -> Generator[Watcher[Change]]:
        """The changes from now on."""
        watcher = Watcher[Change]()
        self.watchers.add(watcher)
        try:
            yield watcher
        finally:
            self.watchers.discard(watcher)
