"""The hook through which files that a feature keeps outside the blob store take part in repair and `coterie disk`."""

from dataclasses import dataclass
from typing import Protocol


@dataclass(frozen=True, slots=True)
class Verification:
    count: int
    problems: list[str]


class FeatureStore(Protocol):
    """The methods describe items by their sizes, and may raise UserError."""

    async def verify(self) -> Verification:
        """Read all items, and replace the damaged ones with other machines' copies."""
        ...

    async def list_single(self) -> list[int]:
        """Find the items that only this machine has."""
        ...

    async def hand_over(self) -> list[int]:
        """Give each item a verified copy on another machine, and return the ones that have none."""
        ...

    async def free(self, target_bytes: int, *, dry_run: bool) -> list[int]:
        """Delete the items that exceed the retention limits, and more until `target_bytes` are freed."""
        ...
