"""Tests for which joining peers a member admits or rejects. Each member decides on its own."""

from collections import deque
from dataclasses import replace

import pytest

from coterie_protocols.clock.event import Event, decode_event_untrusted, shorten_frontier
from coterie_protocols.clock.ops import Join, Rules
from coterie_protocols.effects import Disconnect, Effect, Save, Send, SendEvents
from coterie_protocols.replica.members.credentials import NON_MEMBER_EVENTS_MAX
from coterie_protocols.stimuli import HandshakeCompleted, PeerConnected
from coterie_protocols.sync.message_encoding import encode_message
from coterie_protocols.sync.messages import (
    MEMBER_VERSION_MIN,
    Announcement,
    Events,
    JoinRejected,
    PeerRecords,
    SyncDone,
)
from coterie_protocols.sync.peer_exchange import sign_peer_record
from protocols.builders import EventBuilder, key
from protocols.replica_harness import ReplicaHarness, of, sends

INVITE = 900
EXPIRES_MS = 2_000_000
"""The harness clock starts at 1,000,000 by default."""
LATE_MS = 1_800_000_000_000


def exchange_messages(*pairs: tuple[ReplicaHarness, ReplicaHarness]) -> None:
    """Connect each pair of peers and deliver their messages until none are left."""
    for one, other in pairs:
        queue = deque[tuple[ReplicaHarness, Effect]]()
        for stimulus in (PeerConnected, HandshakeCompleted):
            queue += [
                (local, effect)
                for local, remote in ((one, other), (other, one))
                for effect in local.handle(stimulus(remote.peer))
            ]
        while queue:
            sender, effect = queue.popleft()
            receiver = other if sender is one else one
            for data in frames(effect, sender, receiver):
                queue += [(receiver, response) for response in receiver.frame(sender.me, data)]
        one.disconnect(other.me)
        other.disconnect(one.me)


def frames(effect: Effect, sender: ReplicaHarness, receiver: ReplicaHarness) -> list[bytes]:
    """Return the frames that the sender's shell produces for an effect."""
    if isinstance(effect, Send) and effect.peer == receiver.peer:
        return [effect.data]
    if isinstance(effect, SendEvents) and effect.peer == receiver.peer:
        events = [event.data for event in sender.saved.values() if event.cid not in receiver.saved]
        clock = sender.replica.clock
        done = SyncDone(shorten_frontier(clock.frontier), clock.fingerprint, effect.reply_requested)
        return [*(encode_message(Events((data,))) for data in events), encode_message(done)]
    return []


def get_rejections(effects: list[Effect]) -> list[str]:
    """Return the rejection reasons that were sent."""
    return [message.reason for _, message in sends(effects) if isinstance(message, JoinRejected)]


def entries(effects: list[Effect]) -> list[Event]:
    """Return the entries that were saved."""
    return [effect.event for effect in of(effects, Save) if effect.event.header.prev is None]


def make_entry(pen: EventBuilder, number: int, **terms: int) -> Event:
    """Return a joining peer's entry that no member has seen yet."""
    entry = pen.join_with(number, pen.certificate(INVITE, **terms), INVITE)
    pen.events.remove(entry)
    return entry


def test_rejects_an_invitation_that_has_expired_by_the_local_clock() -> None:
    pen = EventBuilder()
    late = make_entry(pen, 2, expires_ms=EXPIRES_MS)
    stage = ReplicaHarness(pen, 1, wall_ms=LATE_MS)
    effects = stage.deliver_events(late, by=2)
    (reason,) = get_rejections(effects)
    assert "valid until 1970-01-01 00:33 UTC, and the admitting machine's time is 2027-01-15 08:00 UTC" in reason
    assert "ask an admin for a new invitation" in reason
    assert not of(effects, Save)
    assert len(stage.replica.state.members) == 1


def test_entries_relayed_by_a_non_member_are_checked_like_its_own() -> None:
    pen = EventBuilder()
    expired, good = make_entry(pen, 2, expires_ms=EXPIRES_MS), make_entry(pen, 3)
    stage = ReplicaHarness(pen, 1, wall_ms=LATE_MS)
    effects = stage.deliver_events(expired, good, by=3)
    assert entries(effects) == [good]
    assert not get_rejections(effects)
    assert not stage.replica.clock.has_event(expired.cid)


def test_only_entries_are_accepted_from_a_non_member() -> None:
    pen = EventBuilder()
    pen.join(2)
    stage = ReplicaHarness(pen, 1)
    entry = make_entry(pen, 3)
    its_own, by_a_member = pen.write(3, parents=[entry]), pen.write(2, parents=[entry])
    assert entries(stage.deliver_events(entry, its_own, by_a_member, by=3)) == [entry]
    assert not stage.replica.clock.is_recent_or_pending(its_own.cid)
    assert not stage.replica.clock.is_recent_or_pending(by_a_member.cid)


@pytest.mark.parametrize("crowd", [0, 30])
def test_admission_is_witnessed_immediately_regardless_of_head_count(crowd: int) -> None:
    pen = EventBuilder()
    for number in range(10, 10 + crowd):
        pen.write(number, parents=[pen.join(number)])
    stage = ReplicaHarness(pen, 1, settled=False)
    stage.wait(4.0)
    entry = make_entry(pen, 2)
    taken, witness, *_ = [effect.event for effect in of(stage.deliver_events(entry, by=2), Save)]
    assert taken == entry
    assert (witness.ops, witness.header.author) == ((), stage.peer)
    assert entry.cid in witness.header.parents


def test_recovering_peer_admits_and_writes_the_witness_later() -> None:
    pen = EventBuilder()
    pen.join(9)
    stage = ReplicaHarness(pen, 1, settled=False)
    entry = make_entry(pen, 2)
    assert len(of(stage.deliver_events(entry, by=2), Save)) == 1
    _, witness = stage.wait_for(Save)
    assert entry.cid in witness.event.header.parents


def test_witnessed_entry_is_accepted_after_its_invitation_expires() -> None:
    """The offline member knows peer 3, which admitted peer 4, which admitted peer 5."""
    pen = EventBuilder()
    pen.join(2)
    pen.join(3)
    before = list(pen.events)
    terms = {"expires_ms": EXPIRES_MS, "uses": 2}
    online = {
        number: ReplicaHarness(pen, number, known=[*before, *entry])
        for number, entry in make_entries(pen, terms).items()
    }
    exchange_messages((online[3], online[4]), (online[4], online[5]))
    stale_peer = ReplicaHarness(pen, 2, known=before, wall_ms=LATE_MS)
    assert get_rejections(stale_peer.deliver_events(pen.entries[5], by=5))  # the entry alone proves nothing
    exchange_messages((online[5], stale_peer))
    assert {key(number).peer_id for number in range(1, 6)} == set(stale_peer.replica.state.members)
    assert stale_peer.replica.state.digest() == online[5].replica.state.digest()


def make_entries(pen: EventBuilder, terms: dict[str, int]) -> dict[int, list[Event]]:
    """Return the additional events that member 3 and the joining peers 4 and 5 know."""
    return {3: [], 4: [make_entry(pen, 4, **terms)], 5: [make_entry(pen, 5, **terms)]}


def test_long_admission_chain_fits_the_frame_limit_for_non_members() -> None:
    """Each peer was admitted by the previous one, and the offline member knows only the first."""
    pen = EventBuilder()
    pen.join(2)
    before = list(pen.events)
    certificate = pen.certificate(INVITE, uses=20, expires_ms=EXPIRES_MS)
    for number in range(3, 15):
        pen.write(number - 1, parents=[pen.join_with(number, certificate, INVITE)])
    stale_peer = ReplicaHarness(pen, 1, known=before, wall_ms=LATE_MS)
    shown = [message for _, message in sends(ReplicaHarness(pen, 14).handle(HandshakeCompleted(stale_peer.peer)))]
    for frame in shown:
        assert isinstance(frame, Events)
        assert len(frame.events) <= NON_MEMBER_EVENTS_MAX
        assert not get_rejections(stale_peer.deliver_message(14, frame))
    assert len(stale_peer.replica.state.members) == 14


def test_new_member_is_introduced_with_its_witness() -> None:
    pen = EventBuilder()
    pen.join(2)
    stage = ReplicaHarness(pen, 1)
    stage.connect(2)
    entry = make_entry(pen, 3)
    stage.handle(PeerConnected(key(3).peer_id))
    witness = of(stage.deliver_events(entry, by=3), Save)[1].event
    record = sign_peer_record(key(3), 1, ("/ip4/127.0.0.1/tcp/3",))
    messages = [
        message
        for peer, message in sends(stage.deliver_message(3, PeerRecords((record.envelope,))))
        if peer == key(2).peer_id
    ]
    assert messages[0] == Events((entry.data, witness.data))


def test_only_existing_members_can_be_witnesses() -> None:
    pen = EventBuilder()
    pen.join(2)
    late = make_entry(pen, 3, expires_ms=EXPIRES_MS)
    accomplice = make_entry(pen, 4)
    by_non_member = pen.write(8, parents=[late], prev=pen.genesis)
    by_itself = pen.write(3, parents=[late])
    by_entering = pen.join(5, parents=[pen.genesis, late])
    stage = ReplicaHarness(pen, 1, known=[pen.genesis, pen.entries[2]], wall_ms=LATE_MS)
    for witness in (by_non_member, by_itself, by_entering):
        assert get_rejections(stage.deliver_events(late, accomplice, witness, by=3))
        assert not stage.replica.clock.has_event(late.cid)


def test_rejection_details_require_a_valid_proof() -> None:
    """Member names are revealed only to invited peers."""
    pen = EventBuilder()
    certificate = pen.certificate(INVITE)
    stage = ReplicaHarness(pen, 1)
    stage.deliver_events(make_entry(pen, 2), by=2)
    forged = pen.join_with(3, certificate, 901)  # the proof is by another key
    assert not get_rejections(stage.deliver_events(forged, by=3))


def test_single_use_invitation_used_across_a_partition_admits_both() -> None:
    pen = EventBuilder()
    pen.join(2)
    before = list(pen.events)
    left, right = ReplicaHarness(pen, 1, known=before), ReplicaHarness(pen, 2, known=before)
    joining_peers = [ReplicaHarness(pen, number, known=[pen.genesis, make_entry(pen, number)]) for number in (3, 4)]
    exchange_messages((joining_peers[0], left), (joining_peers[1], right))
    exchange_messages((left, right), (left, right))
    for stage in (left, right):
        assert len(stage.replica.state.members) == 4
        ((first, second),) = stage.replica.state.authority.find_overused_invitations()
        assert {first.name, second.name, first.uses} == {"peer 3", "peer 4", 1}
    assert left.replica.state.digest() == right.replica.state.digest()
    assert "it was already used by" in get_rejections(left.deliver_events(make_entry(pen, 5), by=5))[0]


def test_peer_is_greeted_once_another_member_relays_its_entry() -> None:
    pen = EventBuilder()
    pen.join(2)
    late = make_entry(pen, 3, expires_ms=EXPIRES_MS)
    stage = ReplicaHarness(pen, 1, wall_ms=LATE_MS)
    stage.connect(2)
    stage.handle(PeerConnected(key(3).peer_id))
    assert get_rejections(stage.deliver_events(late, by=3))
    messages = [message for peer, message in sends(stage.deliver_events(late, by=2)) if peer == key(3).peer_id]
    assert any(isinstance(message, Announcement) for message in messages)


def test_admin_enables_rules_in_a_legacy_coterie_after_catching_up() -> None:
    pen = EventBuilder(rules=False)
    pen.join(2)
    certificate = pen.certificate(INVITE)
    guests = [pen.join_with(number, certificate, INVITE) for number in (3, 4)]
    left_out = max(guests, key=lambda event: event.cid)
    assert not written(ReplicaHarness(pen, 2), Rules)
    admin = ReplicaHarness(pen, 1, settled=False)
    assert not written(admin, Rules)
    members = set(admin.replica.state.members)
    admin.wait(5.0)
    assert written(admin, Rules) == [Rules(invalidated_entries=(left_out.cid,))]
    assert set(admin.replica.state.members) == members
    assert written(ReplicaHarness(pen, 1), Rules) == written(admin, Rules)  # there are rules now
    assert len(written(admin, Join)) == 0


def written(stage: ReplicaHarness, kind: type[Rules | Join]) -> list[object]:
    """Return the ops of one kind in the peer's own log."""
    own_events = [event for event in stage.saved.values() if event.header.author == stage.peer]
    return [op for event in own_events for op in event.ops if isinstance(op, kind)]


def test_a_forged_entry_closes_only_its_own_connection() -> None:
    pen = EventBuilder()
    forged = pen.join_with(2, replace(pen.certificate(INVITE), signature=bytes(64)), INVITE)
    pen.events.remove(forged)
    member = ReplicaHarness(pen, 1)
    effects = member.frame(2, encode_message(Events((forged.data,))))
    assert [effect.peer for effect in of(effects, Disconnect)] == [key(2).peer_id]
    assert not of(effects, Save)


def test_an_entry_that_is_sent_twice_gets_a_valid_witness() -> None:
    pen = EventBuilder()
    entry = make_entry(pen, 2)
    effects = ReplicaHarness(pen, 1).frame(2, encode_message(Events((entry.data, entry.data))))
    saved = [decode_event_untrusted(effect.event.data) for effect in of(effects, Save)]
    assert [cid for event in saved for cid in event.header.parents].count(entry.cid) == 1


def test_an_outdated_peer_is_told_why_it_cannot_join() -> None:
    pen = EventBuilder()
    stage = ReplicaHarness(pen, 1)
    pen.version = MEMBER_VERSION_MIN - 1
    effects = stage.deliver_events(make_entry(pen, 2), by=2)
    [(_, rejection)] = sends(effects)
    assert "install 0.7 or later" in rejection.reason
    assert not of(effects, Save)


def test_an_outdated_peer_that_another_member_has_admitted_is_a_member() -> None:
    pen = EventBuilder()
    pen.join(2)
    stage = ReplicaHarness(pen, 1)
    pen.version = MEMBER_VERSION_MIN - 1
    entry = make_entry(pen, 3)
    stage.deliver_events(entry, pen.write(2, parents=[entry]), by=3)
    assert stage.replica.members.outdated == [key(3).peer_id]
