"""A priority queue for a peer's ready tasks, with aging to prevent starvation."""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, Final, Generic, Protocol, TypeVar

from coterie_protocols.fibonacci_heap import FibonacciHeap, Node

PRIORITY_CRITICAL: Final = 1.0
"""The most urgent priority that a task can reach through aging."""
QUEUE_MAX: Final = 100_000
AGING_S: Final = 60.0


class TaskId(Protocol):
    """A unique, hashable task identifier. It is comparable so that all peers order equal priorities identically."""

    def __hash__(self) -> int: ...

    def __lt__(self, other: Any, /) -> bool: ...


T = TypeVar("T", bound=TaskId)


class QueueFull(Exception):
    """The queue already holds `queue_max` tasks. The caller should retry when there is capacity."""


@dataclass(frozen=True, slots=True)
class ReadyTask(Generic[T]):
    """A queued task. `priority` is the submitted priority and `aged` is the current one. Lower values come first."""

    task: T
    priority: float
    aged: float
    lamport: int


@dataclass(slots=True)
class _Entry(Generic[T]):
    """The internal state of a queued task. `due` is its node in the aging heap, or None once the task is critical."""

    priority: float
    since: float
    steps: int
    node: Node[tuple[float, int, T], T]
    due: Node[tuple[float, T], T] | None


class WorkflowPriorityQueue(Generic[T]):
    """Ready tasks in ascending order of (aged priority, Lamport time of the submission, task id).

    After waiting w seconds, a task has the priority max(1.0, priority − ⌊w / ageing_s⌋). A priority below 1.0 does not
    change. Aging uses whole steps, so a task moves only a few times, and the result depends only on `now`, not on how
    often `age` is called. Times are in monotonic seconds.
    """

    def __init__(self, ageing_s: float = AGING_S, queue_max: int = QUEUE_MAX) -> None:
        if not ageing_s > 0.0 or queue_max < 1:
            raise ValueError("ageing_s and queue_max must be greater than 0")
        self._aging_s = ageing_s
        self._queue_max = queue_max
        self._entries: dict[T, _Entry[T]] = {}
        self._ready: FibonacciHeap[tuple[float, int, T], T] = FibonacciHeap()
        self._due: FibonacciHeap[tuple[float, T], T] = FibonacciHeap()

    def __len__(self) -> int:
        return len(self._entries)

    def __contains__(self, task: object) -> bool:
        return task in self._entries

    def __iter__(self) -> Iterator[ReadyTask[T]]:
        """Iterate over a snapshot of all tasks in order. This takes O(n log n) and is meant for inspection."""
        return iter(
            [_to_ready_task(entry) for entry in sorted(self._entries.values(), key=lambda entry: entry.node.key)]
        )

    def push(self, task: T, priority: float, lamport: int, now: float) -> None:
        """Add a task that became ready at `now`.

        Raise ValueError if the task is already queued, and QueueFull if the queue is full.
        """
        if task in self._entries:
            raise ValueError(f"{task!r} is already queued")
        if len(self._entries) >= self._queue_max:
            raise QueueFull(f"the queue is full ({self._queue_max} tasks)")
        entry = _Entry(priority, now, 0, self._ready.insert((priority, lamport, task), task), None)
        self._entries[task] = entry
        self._schedule(entry)

    def peek(self) -> ReadyTask[T]:
        """Return the most urgent task. Raise IndexError if the queue is empty."""
        return _to_ready_task(self._entries[self._ready.minimum().value])

    def pop(self) -> ReadyTask[T]:
        """Remove and return the most urgent task. Raise IndexError if the queue is empty."""
        entry = self._entries.pop(self._ready.extract_min().value)
        self._unschedule(entry)
        return _to_ready_task(entry)

    def remove(self, task: T) -> None:
        """Remove a task. Raise KeyError if it is not queued."""
        entry = self._entries.pop(task)
        self._ready.delete(entry.node)
        self._unschedule(entry)

    def reprioritise(self, task: T, priority: float) -> None:
        """Change the priority of a task, keeping its waiting time. Raise KeyError if it is not queued."""
        entry = self._entries[task]
        entry.priority = priority
        self._unschedule(entry)
        self._update_key(entry)
        self._schedule(entry)

    def age(self, now: float) -> int:
        """Promote the tasks that have waited long enough, and return their number."""
        moved = 0
        while len(self._due) and self._due.minimum().key[0] <= now:
            entry = self._entries[self._due.extract_min().value]
            entry.due = None
            entry.steps = max(entry.steps + 1, int((now - entry.since) // self._aging_s))
            self._update_key(entry)
            self._schedule(entry)
            moved += 1
        return moved

    def ages_at(self) -> float:
        """Return the time at which `age` next has a task to promote, or infinity if there is none."""
        return self._due.minimum().key[0] if len(self._due) else float("inf")

    def _update_key(self, entry: _Entry[T]) -> None:
        _, lamport, task = entry.node.key
        key = (_apply_aging(entry.priority, entry.steps), lamport, task)
        if entry.node.key < key:
            self._ready.delete(entry.node)
            entry.node = self._ready.insert(key, task)
        else:
            self._ready.decrease_key(entry.node, key)

    def _schedule(self, entry: _Entry[T]) -> None:
        if entry.node.key[0] > PRIORITY_CRITICAL:
            due_at = entry.since + (entry.steps + 1) * self._aging_s
            entry.due = self._due.insert((due_at, entry.node.value), entry.node.value)

    def _unschedule(self, entry: _Entry[T]) -> None:
        if entry.due is not None:
            self._due.delete(entry.due)
            entry.due = None


def compute_aged_priority(priority: float, waited_s: float, aging_s: float = AGING_S) -> float:
    """Return the priority of a task that has been queued for `waited_s` seconds."""
    return _apply_aging(priority, int(max(waited_s, 0.0) // aging_s))


def _apply_aging(priority: float, steps: int) -> float:
    return max(min(priority, PRIORITY_CRITICAL), priority - steps)


def _to_ready_task(entry: _Entry[T]) -> ReadyTask[T]:
    aged, lamport, task = entry.node.key
    return ReadyTask(task, entry.priority, aged, lamport)
