"""Singleton tasks for a process that is not a member of a coterie."""

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field

import trio

from coterie.cluster.singleton_tasks import SingletonLease


@dataclass(slots=True)
class LocalSingletonTasks:
    """Grants each singleton task to one caller in the process at a time, in FIFO order."""

    _locks: dict[str, trio.Lock] = field(default_factory=dict[str, trio.Lock])

    @asynccontextmanager
    async def hold(self, name: str) -> AsyncGenerator[SingletonLease]:
        """Wait until the singleton task is free, and hold it within the context."""
        async with self._locks.setdefault(name, trio.Lock()):
            yield SingletonLease(name)
