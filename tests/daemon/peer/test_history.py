"""Tests how a machine judges the age of its history: by its own marks, never by one look at the wall clock."""

from types import SimpleNamespace
from typing import Any

from contracts.event_factory import make_history, make_signing_key
from coterie.peer.history import DAY_MS, MARKS_KEY, UNLIMITED_RETENTION_MARKS_MAX, HistoryRetention
from coterie_protocols.identity import PeerId
from simulation.memory_store import MemoryStore

START_MS = 1_800_000_000_000
EVENTS = make_history(400, authors=1)
ME = make_signing_key(1).peer_id


class Machine:
    """A store to which events come, and the history that looks at it."""

    def __init__(self, days: float | None = 30.0) -> None:
        self.store, self.now_ms = MemoryStore(), START_MS
        self.replica: Any = SimpleNamespace(
            log=SimpleNamespace(is_partial=False),
            persistence=SimpleNamespace(
                last_in_sync=dict[PeerId, int](),
                checkpoints=(),
                horizon={},
                record_pruned=lambda *_: None,
                lasts=lambda _: False,
            ),
        )
        self.history = HistoryRetention(self.replica, self.store, self.deliver, lambda: self.now_ms, days, 7.0)

    async def deliver(self, stimulus: object) -> None:
        """Drops the stimulus."""

    def live(self, days: int) -> None:
        """Lets days go by, each with an event and a look."""
        for _ in range(days):
            count = self.store.count()
            self.store.append(EVENTS[count : count + 1])
            self.now_ms += DAY_MS
            self.history.record_mark()


def test_what_was_there_so_long_ago_is_old() -> None:
    machine = Machine()
    machine.live(28)
    assert machine.history.record_mark().retention_horizon == {}
    machine.live(12)
    aged = machine.history.record_mark()
    assert (aged.retention_horizon, aged.retention_lamport) == ({ME: 10}, 10)
    assert aged.retention_ms == START_MS + 10 * DAY_MS
    assert aged.safe_horizon == {ME: 33}


def test_a_wall_clock_that_jumps_makes_nothing_old() -> None:
    machine = Machine()
    machine.live(10)
    machine.now_ms += 1_000 * DAY_MS
    for _ in range(20):
        assert machine.history.record_mark().retention_horizon == {}
    machine.now_ms -= 1_000 * DAY_MS
    assert machine.history.record_mark().retention_horizon == {}


def test_for_who_keeps_all_nothing_is_old_and_marks_stay_few() -> None:
    machine = Machine(days=None)
    machine.live(300)
    aged = machine.history.record_mark()
    assert (aged.retention_horizon, aged.safe_horizon) == ({}, {ME: 293})
    assert machine.store.get_metadata(MARKS_KEY).count("[") - 1 <= UNLIMITED_RETENTION_MARKS_MAX


def test_a_clock_that_was_taken_over_is_young() -> None:
    machine = Machine()
    machine.live(60)
    machine.history.reset()
    aged = machine.history.record_mark()
    assert (aged.retention_horizon, aged.safe_horizon) == ({}, {})


async def test_what_lies_below_the_cut_leaves_the_store_also_after_a_kill() -> None:
    machine = Machine()
    machine.live(100)
    machine.replica.persistence.horizon = {ME: 60}
    machine.replica.persistence.checkpoints = (EVENTS[70].cid,)
    await machine.history.prune()
    assert machine.store.count() == 40
    assert machine.store.get_checkpoints() == (EVENTS[70],)
    machine.replica.persistence.horizon = {ME: 80}
    machine.replica.persistence.checkpoints = (EVENTS[90].cid,)
    await machine.history.delete_pruned()  # as a start does
    assert machine.store.count() == 20
    assert machine.store.get_checkpoints() == (EVENTS[90],)


async def test_who_keeps_all_notes_the_cut_and_drops_nothing() -> None:
    machine = Machine(days=None)
    machine.live(100)
    machine.replica.persistence.horizon = {ME: 60}
    machine.replica.persistence.checkpoints = (EVENTS[70].cid,)
    await machine.history.prune()
    assert (machine.store.count(), machine.store.get_checkpoints()) == (100, (EVENTS[70],))
