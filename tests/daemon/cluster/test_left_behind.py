"""Which members the others wait for, or ask to update, and the words for it."""

import pytest

from coterie.cluster.members.lagging_members import describe_outdated_members, describe_pruning_blocker
from coterie_protocols.replica import pruning
from coterie_protocols.stimuli import RetentionUpdated
from protocols.building import Pen, key
from protocols.stage import Stage

DAY_MS = 86_400_000
NOW_MS = 1_800_000_000_000  # 2027-01-15


def coterie() -> Pen:
    pen = Pen()
    for member in (2, 3):
        pen.join(member)
        pen.write(member)
    return pen


def aged(stage: Stage, days: int = 30) -> None:
    """All events are so old."""
    seqs = {author: tip.seq for author, tip in stage.replica.clock.frontier.items()}
    old_ms = stage.instant().wall_ms - days * DAY_MS
    stage.handle(RetentionUpdated(seqs, old_ms, seqs, 100, old_ms))


@pytest.fixture
def stage(monkeypatch: pytest.MonkeyPatch) -> Stage:
    monkeypatch.setattr(pruning, "PRUNED_EVENTS_MIN", 1)
    stage = Stage(coterie(), 1, wall_ms=NOW_MS)
    stage.replica.persistence.last_in_sync.update({key(member).peer_id: NOW_MS for member in (1, 2, 3)})
    return stage


def test_a_member_that_is_away_is_named_with_what_helps(stage: Stage) -> None:
    stage.replica.persistence.last_in_sync[key(3).peer_id] = NOW_MS - 40 * DAY_MS
    aged(stage)
    assert describe_pruning_blocker(stage.replica) == (
        "peer 3 has been away since 2026-12-06, and may know more runs: "
        "start it, or `coterie peer remove 'peer 3'`; after a year they go anyway"
    )


def test_nobody_is_named_while_all_is_well_or_there_is_little_to_forget(
    stage: Stage, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(pruning, "PRUNED_EVENTS_MIN", 100)
    stage.replica.persistence.last_in_sync[key(3).peer_id] = NOW_MS - 40 * DAY_MS
    aged(stage)
    assert describe_pruning_blocker(stage.replica) is None
    assert describe_outdated_members(stage.replica) == {}


def test_a_member_whose_release_needs_what_is_forgotten_is_to_be_updated(stage: Stage) -> None:
    stage.connect(2)
    assert describe_outdated_members(stage.replica) == {}
    stage.announce(2, version=3)
    aged(stage)
    assert stage.replica.clock.horizon
    stage.announce(2, version=1)
    assert describe_outdated_members(stage.replica) == {
        key(2).peer_id: "peer 2 gets no runs: its release of Coterie needs those that the others have forgotten"
    }


def test_a_member_that_heeds_no_removal_is_to_be_updated_once_the_removed_one_writes_on(stage: Stage) -> None:
    removal = stage.pen.remove(1, 3)
    stage.hear(removal, by=2)
    stage.connect(2)
    assert describe_outdated_members(stage.replica) == {}
    stage.hear(stage.pen.write(3, parents=[stage.pen.entries[3]]), by=2)
    assert describe_outdated_members(stage.replica) == {
        key(2).peer_id: "peer 2 passes on what peer 3 wrote after being removed"
    }
    stage.announce(2, version=2)
    assert describe_outdated_members(stage.replica) == {}
