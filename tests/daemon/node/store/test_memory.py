"""Tests that the in-memory store satisfies the store contract and supports fault injection."""

from collections.abc import Callable

import pytest

from contracts.event_factory import get_cids, make_history
from contracts.store_contract import CONTRACT, read_stored_events
from coterie.node.ports.events import Store
from coterie.node.store.errors import StoreFailed
from simulation.memory_store import MemoryStore


@pytest.mark.parametrize("check", CONTRACT, ids=lambda check: check.__name__)
def test_contract(check: Callable[[Store], None]) -> None:
    check(MemoryStore())


def test_a_crash_loses_nothing_that_was_appended() -> None:
    store = MemoryStore()
    events = make_history(10)
    store.append(events)
    store.set_metadata("key", "value")
    store.close()
    with pytest.raises(RuntimeError):
        store.header(events[0].cid)
    store.crash()
    assert get_cids(read_stored_events(store)) == get_cids(events)
    assert store.get_metadata("key") == "value"


def test_injected_failure_affects_one_append() -> None:
    store = MemoryStore()
    events = make_history(10)
    store.append(events[:5])
    store.fail_next_append()
    with pytest.raises(StoreFailed):
        store.append(events[5:])
    assert store.count() == 5
    store.append(events[5:])
    assert store.count() == 10


def test_crash_clears_injected_failures() -> None:
    store = MemoryStore()
    store.fail_next_append()
    store.crash()
    store.append(make_history(3))
    assert store.count() == 3
