"""Tests that the age of history is derived from recorded marks, not from a single wall-clock reading."""

from types import SimpleNamespace
from typing import Any

import pytest

from contracts.event_factory import make_history, make_signing_key
from coterie.node.peer.history import DAY_MS, MARKS_KEY, UNLIMITED_RETENTION_MARKS_MAX, HistoryRetention
from coterie_protocols.identity import PeerId
from simulation.memory_store import MemoryStore

START_MS = 1_800_000_000_000
EVENTS = make_history(400, authors=1)
ME = make_signing_key(1).peer_id


class RetentionHarness:
    """A store that receives events, and its retention tracker."""

    def __init__(self, days: float | None = 30.0) -> None:
        self.store, self.now_ms = MemoryStore(), START_MS
        self.replica: Any = SimpleNamespace(
            log=SimpleNamespace(is_partial=False),
            persistence=SimpleNamespace(
                last_in_sync=dict[PeerId, int](),
                checkpoints=(),
                horizon={},
                record_pruned=lambda *_: None,
                must_retain=lambda _: False,
            ),
        )
        self.history = HistoryRetention(self.replica, self.store, self.deliver, lambda: self.now_ms, days, 7.0)

    async def deliver(self, stimulus: object) -> None:
        """Discard the stimulus."""

    def advance_days(self, days: int) -> None:
        """Advance the clock, appending one event and recording one mark per day."""
        for _ in range(days):
            count = self.store.count()
            self.store.append(EVENTS[count : count + 1])
            self.now_ms += DAY_MS
            self.history.record_mark()


def test_events_older_than_the_retention_period_expire() -> None:
    harness = RetentionHarness()
    harness.advance_days(28)
    assert harness.history.record_mark().retention_horizon == {}
    harness.advance_days(12)
    aged = harness.history.record_mark()
    assert (aged.retention_horizon, aged.retention_lamport) == ({ME: 10}, 10)
    assert aged.retention_ms == START_MS + 10 * DAY_MS
    assert aged.safe_horizon == {ME: 33}


def test_wall_clock_jump_expires_nothing() -> None:
    harness = RetentionHarness()
    harness.advance_days(10)
    harness.now_ms += 1_000 * DAY_MS
    for _ in range(20):
        assert harness.history.record_mark().retention_horizon == {}
    harness.now_ms -= 1_000 * DAY_MS
    assert harness.history.record_mark().retention_horizon == {}


def test_unlimited_retention_expires_nothing_and_bounds_marks() -> None:
    harness = RetentionHarness(days=None)
    harness.advance_days(300)
    aged = harness.history.record_mark()
    assert (aged.retention_horizon, aged.safe_horizon) == ({}, {ME: 293})
    assert harness.store.get_metadata(MARKS_KEY).count("[") - 1 <= UNLIMITED_RETENTION_MARKS_MAX


def test_log_replacement_resets_the_age() -> None:
    harness = RetentionHarness()
    harness.advance_days(60)
    harness.history.reset()
    aged = harness.history.record_mark()
    assert (aged.retention_horizon, aged.safe_horizon) == ({}, {})


async def test_events_below_the_horizon_are_deleted_even_after_a_crash() -> None:
    harness = RetentionHarness()
    harness.advance_days(100)
    harness.replica.persistence.horizon = {ME: 60}
    harness.replica.persistence.checkpoints = (EVENTS[70].cid,)
    await harness.history.prune()
    assert harness.store.count() == 40
    assert harness.store.get_checkpoints() == (EVENTS[70],)
    harness.replica.persistence.horizon = {ME: 80}
    harness.replica.persistence.checkpoints = (EVENTS[90].cid,)
    await harness.history.delete_pruned()  # as on startup
    assert harness.store.count() == 20
    assert harness.store.get_checkpoints() == (EVENTS[90],)


async def test_unlimited_retention_records_checkpoints_but_deletes_nothing() -> None:
    harness = RetentionHarness(days=None)
    harness.advance_days(100)
    harness.replica.persistence.horizon = {ME: 60}
    harness.replica.persistence.checkpoints = (EVENTS[70].cid,)
    await harness.history.prune()
    assert (harness.store.count(), harness.store.get_checkpoints()) == (100, (EVENTS[70],))


@pytest.mark.parametrize(("days", "waited_days"), [(4, 4), (10, 7)])
def test_a_checkpoint_waits_for_a_week_or_the_whole_retention_period(days: int, waited_days: int) -> None:
    harness = RetentionHarness(days)
    harness.advance_days(20)
    assert harness.history.record_mark().safe_horizon == {ME: 20 - waited_days}
