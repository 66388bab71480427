"""Tests for the handshake between a joining peer, which has only its invitation, and existing members."""

from coterie_protocols.clock.event import Event
from coterie_protocols.clock.genesis_and_join import create_entry
from coterie_protocols.clock.ops import Certificate
from coterie_protocols.effects import Effect, MembershipRejected, Reply, Send, SendEvents
from coterie_protocols.identity import PeerId
from coterie_protocols.membership.joining_peer import JoiningPeer
from coterie_protocols.stimuli import FrameReceived, PeerConnected, RunSubmitted
from coterie_protocols.sync.message_encoding import encode_message
from coterie_protocols.sync.messages import Events, PeerRecords
from protocols.builders import EventBuilder, key, submit
from protocols.replica_harness import ReplicaHarness, of

INVITE = 900


class JoiningPeerHarness:
    """A joining peer, driven the way the I/O shell drives it."""

    def __init__(self, pen: EventBuilder, number: int, certificate: Certificate, issuer: int = 1) -> None:
        from coterie_protocols.clock.genesis_and_join import build_join_op

        self.peer = key(number).peer_id
        op = build_join_op(
            key(INVITE),
            certificate,
            joining_peer=self.peer,
            name=f"guest {number}",
            labels=(),
            slots=1,
            version=pen.version,
        )
        self.entry = create_entry(key(number), pen.coterie, pen.entries[issuer].header, op, 1_000)
        self.joiner = JoiningPeer(pen.coterie, self.entry)

    def handshake(self, member: ReplicaHarness) -> tuple[Event, ...]:
        """Send the join frames to a member and handle its responses."""
        effects = member.handle(PeerConnected(self.peer))
        for frame in self.joiner.build_join_frames():
            effects += member.handle(FrameReceived(self.peer, frame))
        for data in collect_frames(self.peer, effects, member):
            self.joiner.handle_frame(member.peer, data)
        return self.joiner.get_entry_chain()


def collect_frames(peer: PeerId, effects: list[Effect], member: ReplicaHarness) -> list[bytes]:
    """Return the frames that a member's shell sends to `peer` for these effects."""
    frames: list[bytes] = []
    for effect in effects:
        if isinstance(effect, Send) and effect.peer == peer:
            frames.append(effect.data)
        elif isinstance(effect, SendEvents) and effect.peer == peer:
            frames += [encode_message(Events((event.data,))) for event in member.saved.values()]
    return frames


def test_any_member_admits_a_peer_while_the_issuer_is_offline() -> None:
    pen = EventBuilder()
    pen.join(2)
    guest = JoiningPeerHarness(pen, 5, pen.certificate(INVITE))
    member = ReplicaHarness(pen, 2)
    genesis, *entries = guest.handshake(member)
    assert genesis == pen.genesis
    assert {event.cid for event in entries} == {pen.entries[2].cid, guest.entry.cid}
    assert guest.peer in member.replica.state.members


def test_member_accepts_an_invitation_from_another_admin() -> None:
    pen = EventBuilder()
    pen.join(2)
    pen.join(3, "admin")
    pen.join(4, issuer=3)
    guest = JoiningPeerHarness(pen, 5, pen.certificate(INVITE, issuer=3), issuer=3)
    received_cids = {event.cid for event in guest.handshake(ReplicaHarness(pen, 2))}
    assert received_cids == {pen.coterie, pen.entries[2].cid, pen.entries[3].cid, guest.entry.cid}


def test_used_up_invitation_reports_who_used_it() -> None:
    pen = EventBuilder()
    certificate = pen.certificate(INVITE, uses=2)
    member = ReplicaHarness(pen, 1)
    for number in (5, 6):
        assert JoiningPeerHarness(pen, number, certificate).handshake(member)
    before = member.replica.state.digest()
    for number in range(7, 17):  # in entry order, some of these would precede the admitted peers
        late = JoiningPeerHarness(pen, number, certificate)
        assert not late.handshake(member)
        assert "used up: it was already used by guest 5, guest 6" in late.joiner.rejection_reason
    assert member.replica.state.digest() == before


def test_join_is_retried_if_the_member_lacks_the_issuer_entry() -> None:
    pen = EventBuilder()
    pen.join(2)
    pen.join(3, "admin")
    guest = JoiningPeerHarness(pen, 5, pen.certificate(INVITE, issuer=3), issuer=3)
    member = ReplicaHarness(pen, 2, known=[pen.genesis, pen.entries[2]])
    assert not guest.handshake(member)
    assert not guest.joiner.rejection_reason
    member.deliver_events(pen.entries[3])
    assert guest.handshake(member)


def test_joining_peer_cannot_confirm_that_a_member_is_up_to_date() -> None:
    """Otherwise, a member restored from a backup would fork its own log."""
    pen = EventBuilder()
    pen.join(2)
    member = ReplicaHarness(pen, 1, settled=False)
    assert JoiningPeerHarness(pen, 5, pen.certificate(INVITE)).handshake(member)
    assert not of(member.handle(RunSubmitted(1, submit())), Reply)
    assert member.wait_for(Reply)


def test_events_alone_do_not_complete_a_join() -> None:
    """Anyone who knows the coterie can send its first events. Only peer records show that a member admitted the
    peer.
    """
    pen = EventBuilder()
    guest = JoiningPeerHarness(pen, 5, pen.certificate(INVITE))
    guest.joiner.handle_frame(key(1).peer_id, encode_message(Events((pen.genesis.data,))))
    assert not guest.joiner.get_entry_chain()
    guest.joiner.handle_frame(key(1).peer_id, encode_message(PeerRecords(())))
    assert guest.joiner.get_entry_chain() == (pen.genesis, guest.entry)


def test_rejection_of_a_used_up_long_token_is_reported_once() -> None:
    """The peer considers itself a member, because the long token contains the first events."""
    pen = EventBuilder()
    certificate = pen.certificate(INVITE)
    founder = ReplicaHarness(pen, 1)
    assert JoiningPeerHarness(pen, 5, certificate).handshake(founder)
    late = EventBuilder()
    entry = late.join_with(6, certificate, INVITE)
    guest = ReplicaHarness(late, 6)
    for expected_count in (1, 0):
        greeting = guest.handle(PeerConnected(founder.peer))
        responses = [
            effect for data in collect_frames(founder.peer, greeting, guest) for effect in founder.frame(6, data)
        ]
        assert entry.cid not in founder.saved
        effects = [effect for data in collect_frames(guest.peer, responses, founder) for effect in guest.frame(1, data)]
        rejections = of(effects, MembershipRejected)
        assert len(rejections) == expected_count
        assert all("it was already used by guest 5" in rejection.reason for rejection in rejections)
        guest.disconnect(1)
