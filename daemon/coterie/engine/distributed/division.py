"""Divides the items of a map into batches, and its limits among the batches that run at once.

The sizes follow guided self-scheduling (Polychronopoulos and Kuck, 1987): each batch has a fixed fraction of the items
that remain. Large batches at the start save jobs, and small ones at the end let the machines finish together.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from math import ceil
from typing import Final

BATCHES_MAX: Final = 256
PARALLEL_MAX: Final = 128
"""The number of processes to which `max_parallel` can raise one job."""
FIRST_DIVISOR: Final = 3
"""The first batch has this part of a slot's items, so that a machine that is this many times slower is not late."""
LAST_DIVISOR: Final = 12
WINDOW_MIN: Final = 8
PACED_BATCH_S_MIN: Final = 20.0
"""A share of a rate is unused while one batch replaces another, so batches must not be much shorter than this."""


@dataclass(frozen=True, slots=True)
class MapLimits:
    """What is known at submission: the slots of the machines that can run the map, and the jobs that it may add."""

    slots: int
    batches_max: int


@dataclass(frozen=True, slots=True)
class Division:
    """The batches of a map. Only the first `window` unfinished ones may run. `max_parallel` is their total, or 0."""

    sizes: Sequence[int]
    window: int
    max_parallel: int

    def list_indexes(self, batch: int) -> range:
        first = sum(self.sizes[:batch])
        return range(first, first + self.sizes[batch])

    def compute_parallelism(self, batch: int) -> int:
        """Return how many items a batch runs at once. The sum for any `window` batches is within the total."""
        if not self.max_parallel:
            return 1  # a slot stands for one CPU
        share, rest = divmod(self.max_parallel, self.window)
        return share + 1 if batch < rest else share


def divide(count: int, limits: MapLimits, max_parallel: int = 0, batch_size: int = 0, rate: float = 0.0) -> Division:
    """Divide `count` items. Batches exceed `batch_size` only if there would be too many otherwise."""
    slots = min(limits.slots, max_parallel or limits.slots)
    size_min = max(ceil(count / (LAST_DIVISOR * slots)), ceil(max_parallel / slots))
    size_min = max(size_min, ceil(min(count, rate * PACED_BATCH_S_MIN) / slots))
    sizes: list[int] = []
    remaining = count
    while remaining:
        size = batch_size or max(size_min, remaining // (FIRST_DIVISOR * slots))
        size = max(size, ceil(remaining / (limits.batches_max - len(sizes))))
        sizes.append(min(size, remaining))
        remaining -= sizes[-1]
    # A total must be divided among a known number. Otherwise, the window only keeps large batches from starting last.
    window = slots if max_parallel or rate else max(2 * slots, WINDOW_MIN)
    return Division(sizes, max(1, min(window, len(sizes))), max_parallel)


def name_batch(batch: int) -> str:
    """Return a batch's value in the matrix. Idle machines take jobs in the order of their names."""
    return f"{batch + 1:03}"
