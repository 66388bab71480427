"""`FibonacciHeap` and `WorkflowPriorityQueue` with the earlier libraries' API, which returns None when empty."""

import math
from time import monotonic
from typing import Any, Final

from coterie.p2p.keywords import accept_aliases
from coterie_protocols import fibonacci_heap, priority_queue
from coterie_protocols.fibonacci_heap import Node

PRIORITY_DEFAULT: Final = 5.0
PRIORITY_MAX: Final = 1000.0
URGENCY_MAX: Final = 10


class FibonacciHeap:
    """A min-heap. Equal keys are returned in insertion order."""

    def __init__(self) -> None:
        self._heap: fibonacci_heap.FibonacciHeap[tuple[Any, int], Any] = fibonacci_heap.FibonacciHeap()
        self._inserted = 0

    def insert(self, key: Any, value: Any = None) -> Node[tuple[Any, int], Any]:
        """Insert a value and return a handle for `decrease_key`."""
        self._inserted += 1
        return self._heap.insert((key, self._inserted), value)

    def find_min(self) -> Any:
        """Return the value with the smallest key, or None if the heap is empty."""
        return self._heap.minimum().value if len(self._heap) else None

    def get_min(self) -> tuple[Any, Any] | None:
        """Return the smallest key and its value, or None if the heap is empty."""
        if not len(self._heap):
            return None
        minimum = self._heap.minimum()
        return minimum.key[0], minimum.value

    def extract_min(self) -> Any:
        """Remove and return the value with the smallest key, or None if the heap is empty."""
        return self._heap.extract_min().value if len(self._heap) else None

    def decrease_key(self, node: Node[tuple[Any, int], Any], new_key: Any) -> None:
        """Lower a node's key. Raise ValueError if the new key is greater or the node was already removed."""
        self._heap.decrease_key(node, (new_key, node.key[1]))

    def merge(self, other: "FibonacciHeap") -> None:
        """Move all values from `other` into this heap."""
        self._inserted = max(self._inserted, other._inserted)
        self._heap.merge(other._heap)

    def size(self) -> int:
        """Return the number of values."""
        return len(self._heap)

    def is_empty(self) -> bool:
        """Return whether the heap is empty."""
        return not self._heap

    __len__ = size


class WorkflowPriorityQueue:
    """Priority queue of workflows, lowest value first. As in the coterie, waiting workflows gain priority over time."""

    def __init__(self) -> None:
        self._queue: priority_queue.WorkflowPriorityQueue[str] = priority_queue.WorkflowPriorityQueue()
        self._data: dict[str, Any] = {}
        self._added = 0

    def add_workflow(self, workflow_id: str, priority: float, workflow_data: Any = None) -> None:
        """Add a workflow, or update its priority and data if it is already queued."""
        if workflow_id in self._queue:
            self._queue.reprioritise(workflow_id, normalize_priority(priority))
        else:
            self._added += 1
            self._queue.push(workflow_id, normalize_priority(priority), self._added, monotonic())
        self._data[workflow_id] = workflow_data

    def get_next_workflow(self) -> Any:
        """Remove the most urgent workflow and return its data, or None if the queue is empty."""
        self._queue.age(monotonic())
        return self._data.pop(self._queue.pop().task) if len(self._queue) else None

    def peek_next(self) -> Any:
        """Return the data of the most urgent workflow without removing it, or None if the queue is empty."""
        self._queue.age(monotonic())
        return self._data[self._queue.peek().task] if len(self._queue) else None

    @accept_aliases(id="workflow_id")
    def update_priority(self, workflow_id: str, new_priority: float) -> bool:
        """Raise or lower a workflow's priority. Return False if it is not queued."""
        if workflow_id not in self._queue:
            return False
        self._queue.reprioritise(workflow_id, normalize_priority(new_priority))
        return True

    def size(self) -> int:
        """Return the number of queued workflows."""
        return len(self._queue)

    def is_empty(self) -> bool:
        """Return whether the queue is empty."""
        return not self._data

    __len__ = size


def normalize_priority(value: object) -> float:
    """Clamp a priority to the range 0 to 1000 (lower runs first). Return PRIORITY_DEFAULT for non-numbers."""
    try:
        number = float(value)  # type: ignore[arg-type]
    except (TypeError, ValueError, OverflowError):
        return PRIORITY_DEFAULT
    return PRIORITY_DEFAULT if math.isnan(number) else min(max(number, 0.0), PRIORITY_MAX)


def urgency_to_priority(value: object) -> float:
    """Convert an urgency from 1 to 10 (higher runs first) to a priority; 10 becomes 1.0."""
    return normalize_priority(URGENCY_MAX + 1 - normalize_priority(value))
