"""Tests for the heap, queue and hash helpers that are compatible with earlier libraries."""

import pytest

from coterie.p2p import (
    FibonacciHeap,
    WorkflowPriorityQueue,
    calculate_hamming_distance,
    create_task_hash,
    hamming_distance,
    select_task_owner,
)
from coterie.p2p.queues import normalize_priority, urgency_to_priority


def test_heap_returns_values_in_key_order() -> None:
    heap = FibonacciHeap()
    assert heap.find_min() is heap.get_min() is heap.extract_min() is None
    nodes = {key: heap.insert(key, f"task-{key}") for key in (5.0, 1.0, 3.0)}
    heap.decrease_key(nodes[5.0], 0.5)
    other = FibonacciHeap()
    other.insert(2.0, {"no": "order"})
    other.insert(2.0, {"of": "its own"})
    heap.merge(other)
    assert (heap.size(), other.is_empty(), heap.find_min()) == (5, True, "task-5.0")
    assert heap.get_min() == (0.5, "task-5.0")
    assert [heap.extract_min() for _ in range(5)] == [
        "task-5.0",
        "task-1.0",
        {"no": "order"},
        {"of": "its own"},
        "task-3.0",
    ]
    assert heap.is_empty()


def test_a_queue_gives_the_most_urgent_workflow() -> None:
    queue = WorkflowPriorityQueue()
    assert queue.get_next_workflow() is queue.peek_next() is None
    queue.add_workflow("low", priority=5.0, workflow_data={"name": "low"})
    queue.add_workflow("high", priority=1.0, workflow_data={"name": "high"})
    queue.add_workflow("odd", priority="soon", workflow_data=None)
    assert (queue.size(), queue.is_empty(), queue.peek_next()) == (3, False, {"name": "high"})
    assert queue.update_priority("low", 0.5)
    assert not queue.update_priority("none", 0.5)
    assert [queue.get_next_workflow() for _ in range(3)] == [{"name": "low"}, {"name": "high"}, None]
    assert queue.is_empty()


def test_distances_count_characters_or_bits() -> None:
    assert hamming_distance("abc123", "abc123") == 0
    assert hamming_distance("abc", "axc") == 1
    assert hamming_distance("abc", "abcd") == 1
    assert hamming_distance(0b1010, 0b0110) == 2
    assert hamming_distance(b"\x00", b"\x0f") == 4
    assert calculate_hamming_distance("0000", "ffff") == 16
    assert calculate_hamming_distance("0", "1") == 1


def test_task_owner_is_deterministic() -> None:
    peers = ["peer-1", "peer-2", "peer-3"]
    task = create_task_hash({"b": 1, "a": 2})
    assert task == create_task_hash({"a": 2, "b": 1})
    owner, distance = select_task_owner("ab" * 32, task, peers)
    assert owner in peers
    assert 0 <= distance <= 256
    assert select_task_owner("ab" * 32, task, reversed(peers)) == (owner, distance)
    owners = {select_task_owner(None, create_task_hash({"n": n}), peers)[0] for n in range(50)}
    assert owners == set(peers)
    with pytest.raises(ValueError, match="no peer"):
        select_task_owner("", task, [])


@pytest.mark.parametrize(
    ("value", "priority"),
    [(1, 1.0), ("2.5", 2.5), (None, 5.0), ("x", 5.0), (float("nan"), 5.0), (-1, 0.0), (1e9, 1000.0)],
)
def test_normalizes_any_priority(value: object, priority: float) -> None:
    assert normalize_priority(value) == priority


def test_a_high_urgency_is_a_low_priority() -> None:
    assert [urgency_to_priority(urgency) for urgency in (10, 9, 5, 1, 99, None)] == [1.0, 2.0, 6.0, 10.0, 0.0, 6.0]
