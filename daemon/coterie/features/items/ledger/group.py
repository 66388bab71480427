"""Consecutive items that run in one lane, share its output directories, and have their results together."""

from collections import deque
from dataclasses import dataclass, field
from math import inf

from coterie.features.items.ledger.backlog import Work


@dataclass(slots=True)
class Group:
    """A failed item is retried in place, before the next one. If the lane is lost, the whole group starts again."""

    head: Work
    """What stands for the group in the backlog."""
    pending: deque[Work]
    """The items that are neither finished nor leased, in order."""
    due_at: float = -inf
    has_started: bool = False
    """Whether a try has ended. Until then, the lane may still have the files of an earlier group."""
    tries: dict[int, int] = field(default_factory=dict[int, int])
    """The number of tries of each finished item."""
