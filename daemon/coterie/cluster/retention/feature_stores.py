"""The hook through which files that a feature keeps outside the blob store take part in repair and `coterie disk`."""

from typing import Protocol


class FeatureStore(Protocol):
    """Each method returns the sizes of the items concerned, and may raise UserError."""

    async def list_single(self) -> list[int]:
        """Find the items that only this machine has."""
        ...

    async def hand_over(self) -> list[int]:
        """Copy those items to other machines, and return the ones that remain."""
        ...

    async def free(self, target_bytes: int, *, dry_run: bool) -> list[int]:
        """Delete the items that exceed the retention limits, and more until `target_bytes` are freed."""
        ...
