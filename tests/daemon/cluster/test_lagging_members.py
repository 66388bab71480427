"""Tests for the messages about members that block pruning or need an update."""

import pytest

from coterie.cluster.members.lagging_members import describe_pruning_blocker
from coterie_protocols.replica.history import pruning
from coterie_protocols.stimuli import RetentionUpdated
from protocols.builders import EventBuilder, key
from protocols.replica_harness import ReplicaHarness

DAY_MS = 86_400_000
NOW_MS = 1_800_000_000_000  # 2027-01-15


def make_history() -> EventBuilder:
    history = EventBuilder()
    for member in (2, 3):
        history.join(member)
        history.write(member)
    return history


def age_events(harness: ReplicaHarness, days: int = 30) -> None:
    """Report all events as `days` days old."""
    seqs = {author: tip.seq for author, tip in harness.replica.clock.frontier.items()}
    old_ms = harness.instant().wall_ms - days * DAY_MS
    harness.handle(RetentionUpdated(seqs, old_ms, seqs, 100, old_ms))


@pytest.fixture
def harness(monkeypatch: pytest.MonkeyPatch) -> ReplicaHarness:
    monkeypatch.setattr(pruning, "PRUNED_EVENTS_MIN", 1)
    harness = ReplicaHarness(make_history(), 1, wall_ms=NOW_MS)
    harness.replica.persistence.last_in_sync.update({key(member).peer_id: NOW_MS for member in (1, 2, 3)})
    return harness


def test_an_offline_member_that_blocks_pruning_is_named_with_a_hint(harness: ReplicaHarness) -> None:
    harness.replica.persistence.last_in_sync[key(3).peer_id] = NOW_MS - 40 * DAY_MS
    age_events(harness)
    assert describe_pruning_blocker(harness.replica) == (
        "peer 3 has been offline since 2026-12-06 and may hold runs that others lack: "
        "start it, or run `coterie peer remove 'peer 3'`; pruning resumes after a year regardless"
    )


def test_no_member_is_named_when_there_is_little_to_prune(
    harness: ReplicaHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(pruning, "PRUNED_EVENTS_MIN", 100)
    harness.replica.persistence.last_in_sync[key(3).peer_id] = NOW_MS - 40 * DAY_MS
    age_events(harness)
    assert describe_pruning_blocker(harness.replica) is None
