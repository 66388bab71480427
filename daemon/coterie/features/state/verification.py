"""Verifies a copy of a state by reading all of its blocks, and replaces the copies that were found damaged.

A request for verified copies has a time `since`: a verification counts only if it began later. A hand-over and
`coterie store verify` pass their own start, and repair accepts older ones.
"""

from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass, field
from math import inf
from typing import Final, Generic, TypeVar

import structlog
import trio

from coterie.features.state.blocks import Block
from coterie.features.state.transfer import BATCH_BLOCKS_MAX
from coterie_protocols.errors import UserError

VERIFIED_S_MAX: Final = 24 * 3600.0
REPLACE_INTERVAL_S: Final = 600.0

T = TypeVar("T")

log = structlog.get_logger(__name__)


def to_age(since: float | None) -> float | None:
    """Machines share no clock, so a request carries an age instead of a time."""
    return None if since is None else trio.current_time() - since


async def read_trees(roots: Iterable[bytes], read: Callable[[Sequence[bytes]], Awaitable[list[Block]]]) -> None:
    """Pass the digest of each block to `read`, which must check it. A subtree that versions share is read once."""
    pending = list(roots)
    parents: set[bytes] = set()  # without the far more numerous leaves, to save memory
    while pending:
        batch = [digest for digest in dict.fromkeys(pending[-BATCH_BLOCKS_MAX:]) if digest not in parents]
        del pending[-BATCH_BLOCKS_MAX:]
        if not batch:
            continue
        for digest, block in zip(batch, await read(batch), strict=True):
            if block.links:
                parents.add(digest)
                pending += block.links


@dataclass(slots=True)
class Replacer(Generic[T]):
    """Fetches the copies that a store has `dropped` again. `fetch` raises UserError if it cannot.

    A copy that was not replaced stays in `dropped` until `coterie store verify` has reported it.
    """

    dropped: list[T]
    is_needed: Callable[[T], bool]
    fetch: Callable[[T], Awaitable[None]]
    describe: Callable[[T], str]
    _retry_at: float = -inf
    _lock: trio.Lock = field(default_factory=trio.Lock)

    async def replace_due(self) -> None:
        if self.dropped and trio.current_time() >= self._retry_at and not self._lock.locked():
            async with self._lock:
                await self._replace_all()
            if self.dropped:
                self._retry_at = trio.current_time() + REPLACE_INTERVAL_S

    async def verify(self, copies: Iterable[T], verify_copy: Callable[[T, float], Awaitable[None]]) -> list[str]:
        """Verify copies now, replace the damaged ones, and return the problems."""
        since = trio.current_time()
        problems: list[str] = []
        async with self._lock:  # otherwise, `replace_due` could hide what this finds
            for copy in copies:
                try:
                    await verify_copy(copy, since)
                except UserError as error:
                    problems.append(f"cannot verify {self.describe(copy)}: {error.describe()}")
            problems += await self._replace_all()
            self.dropped.clear()
        return list(dict.fromkeys(problems))

    async def _replace_all(self) -> list[str]:
        reports: list[str] = []
        for copy in list(self.dropped):
            try:
                outcome = "is no longer needed"
                if self.is_needed(copy):
                    await self.fetch(copy)
                    outcome = "has been replaced with another machine's copy"
                self.dropped.remove(copy)
            except UserError as error:
                outcome = f"has been deleted: {error.describe()}"
            log.warning("a copy of a state was damaged", state=self.describe(copy), outcome=outcome)
            reports.append(f"{self.describe(copy)} was damaged, and {outcome}")
        return reports
