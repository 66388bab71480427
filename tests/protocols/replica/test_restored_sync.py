"""A restored peer that has appended to an old copy of its log is not synced while it lacks the events that it lost."""

import pytest

from coterie_protocols.clock.event import Event, hash_author, shorten_frontier
from coterie_protocols.effects import SendEvents
from coterie_protocols.sync.messages import SyncDone, SyncRequest
from protocols.builders import EventBuilder
from protocols.replica_harness import ReplicaHarness, of


def restore(lost_count: int, new_count: int) -> tuple[ReplicaHarness, ReplicaHarness, list[Event]]:
    """Return a restored peer, a member that has the lost events and none that follows them, and those events."""
    pen = EventBuilder()
    pen.join(2)
    backed_up = pen.write(1)
    backup = list(pen.events)
    lost = [pen.write(1) for _ in range(lost_count)]
    new = [backed_up]
    for _ in range(new_count):
        new.append(pen.write(1, prev=new[-1], parents=new[-1:], time_ms=2_000))
    restored = ReplicaHarness(pen, 1, known=backup + new[1:], settled=False)
    member = ReplicaHarness(pen, 2, known=backup + lost, settled=False)
    restored.connect(2)
    member.connect(1)
    return restored, member, lost


def build_request(stage: ReplicaHarness) -> SyncRequest:
    return SyncRequest(shorten_frontier(stage.replica.clock.frontier), stage.replica.clock.fingerprint)


def sync(restored: ReplicaHarness, member: ReplicaHarness, lost: list[Event]) -> None:
    """Answer the restored peer's request with the lost events that the member does not count as covered."""
    (response,) = of(member.deliver_message(1, build_request(restored)), SendEvents)
    (covered,) = (tip for tip in response.have if tip.author == hash_author(restored.peer))
    if events := [event for event in lost if event.header.seq > covered.seq]:
        restored.deliver_events(*events, by=2)
    request = build_request(member)
    restored.deliver_message(2, SyncDone(request.have, request.fingerprint, response.reply_requested))


def test_a_single_lost_event_arrives_with_the_first_response() -> None:
    restored, member, lost = restore(lost_count=1, new_count=3)
    sync(restored, member, lost)
    assert restored.replica.clock.has_event(lost[0].cid)
    assert restored.replica._recovery.is_synced


def test_a_response_reveals_that_several_events_are_lost() -> None:
    restored, member, lost = restore(lost_count=2, new_count=3)
    sync(restored, member, lost)
    assert not restored.replica._recovery.is_synced
    restored.sync_events(*lost, by=2)
    assert restored.replica._recovery.is_synced


def test_a_peer_that_is_only_ahead_is_synced_by_the_first_response() -> None:
    restored, member, lost = restore(lost_count=0, new_count=3)
    sync(restored, member, lost)
    assert restored.replica._recovery.is_synced


@pytest.mark.parametrize("lost_count", [1, 2])
def test_a_request_with_a_shorter_branch_does_not_count_as_a_sync(lost_count: int) -> None:
    restored, member, _ = restore(lost_count, new_count=3)
    restored.deliver_message(2, build_request(member))
    assert not restored.replica._recovery.is_synced
