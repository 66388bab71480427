"""Keeps glibc from returning the buffers of a transfer to the kernel after each batch."""

from typing import Final

BLOCK_BYTES: Final = 4 * 1024 * 1024
"""Larger than any buffer of a transfer. Twice this much free memory may remain at the top of a heap."""


def retain_transfer_buffers() -> None:
    """Raise the allocator's thresholds, so that each batch reuses the memory of the last one without page faults.

    Freeing a large block sets the mmap threshold to its size, and the trim threshold to twice that: see
    M_MMAP_THRESHOLD in mallopt(3). Calling `mallopt` would disable this adjustment for still larger blocks.
    """
    block = bytes(BLOCK_BYTES)
    del block
