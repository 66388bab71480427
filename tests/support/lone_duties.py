"""Duties of a process that belongs to no coterie."""

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field

import trio

from coterie.cluster.singleton_tasks import Duty


@dataclass(slots=True)
class LoneDuties:
    """Lets one part of the process at a time hold each duty, in the order of asking."""

    _locks: dict[str, trio.Lock] = field(default_factory=dict[str, trio.Lock])

    @asynccontextmanager
    async def hold(self, name: str) -> AsyncGenerator[Duty]:
        """Waits until no other part holds the duty."""
        async with self._locks.setdefault(name, trio.Lock()):
            yield Duty(name)
