"""A newcomer that knows its invitation alone, before members that know their coterie."""

from coterie_protocols.clock.event import Event
from coterie_protocols.clock.genesis_and_join import create_entry
from coterie_protocols.clock.ops import Certificate
from coterie_protocols.effects import Effect, MembershipRejected, Reply, Send, SendEvents
from coterie_protocols.identity import PeerId
from coterie_protocols.membership.joining_peer import JoiningPeer
from coterie_protocols.stimuli import FrameReceived, PeerConnected, RunSubmitted
from coterie_protocols.sync.message_encoding import encode_message
from coterie_protocols.sync.messages import Events, PeerRecords
from protocols.building import Pen, key, submit
from protocols.stage import Stage, of

INVITE = 900


class Guest:
    """Meets members as the shell lets it."""

    def __init__(self, pen: Pen, number: int, certificate: Certificate, issuer: int = 1) -> None:
        from coterie_protocols.clock.genesis_and_join import build_join_op

        self.peer = key(number).peer_id
        op = build_join_op(key(INVITE), certificate, joining_peer=self.peer, name=f"guest {number}", labels=(), slots=1)
        self.entry = create_entry(key(number), pen.coterie, pen.entries[issuer].header, op, 1_000)
        self.newcomer = JoiningPeer(pen.coterie, self.entry)

    def meet(self, member: Stage) -> tuple[Event, ...]:
        """Knocks, and hears the answers."""
        effects = member.handle(PeerConnected(self.peer))
        for frame in self.newcomer.build_join_frames():
            effects += member.handle(FrameReceived(self.peer, frame))
        for data in frames_for(self.peer, effects, member):
            self.newcomer.handle_frame(member.peer, data)
        return self.newcomer.get_entry_chain()


def frames_for(peer: PeerId, effects: list[Effect], member: Stage) -> list[bytes]:
    """Lists the frames that the shell of a member sends to `peer` for these effects."""
    frames: list[bytes] = []
    for effect in effects:
        if isinstance(effect, Send) and effect.peer == peer:
            frames.append(effect.data)
        elif isinstance(effect, SendEvents) and effect.peer == peer:
            frames += [encode_message(Events((event.data,))) for event in member.saved.values()]
    return frames


def test_any_member_lets_it_in_with_the_issuer_away() -> None:
    pen = Pen()
    pen.join(2)
    guest = Guest(pen, 5, pen.certificate(INVITE))
    member = Stage(pen, 2)
    genesis, *entries = guest.meet(member)
    assert genesis == pen.genesis
    assert {event.cid for event in entries} == {pen.entries[2].cid, guest.entry.cid}
    assert guest.peer in member.replica.state.members


def test_the_invitation_of_a_second_admin_is_good_at_a_member_that_the_founder_invited() -> None:
    pen = Pen()
    pen.join(2)
    pen.join(3, "admin")
    pen.join(4, issuer=3)
    guest = Guest(pen, 5, pen.certificate(INVITE, issuer=3), issuer=3)
    known = {event.cid for event in guest.meet(Stage(pen, 2))}
    assert known == {pen.coterie, pen.entries[2].cid, pen.entries[3].cid, guest.entry.cid}


def test_who_comes_too_late_is_told_who_came_before() -> None:
    pen = Pen()
    certificate = pen.certificate(INVITE, uses=2)
    member = Stage(pen, 1)
    for number in (5, 6):
        assert Guest(pen, number, certificate).meet(member)
    before = member.replica.state.digest()
    for number in range(7, 17):  # the order of entries would put some of them before those that are in
        late = Guest(pen, number, certificate)
        assert not late.meet(member)
        assert "used up: it has let in guest 5, guest 6" in late.newcomer.rejection_reason
    assert member.replica.state.digest() == before


def test_a_member_that_lacks_the_issuers_entry_is_asked_again_later() -> None:
    pen = Pen()
    pen.join(2)
    pen.join(3, "admin")
    guest = Guest(pen, 5, pen.certificate(INVITE, issuer=3), issuer=3)
    member = Stage(pen, 2, known=[pen.genesis, pen.entries[2]])
    assert not guest.meet(member)
    assert not guest.newcomer.rejection_reason
    member.hear(pen.entries[3])
    assert guest.meet(member)


def test_a_newcomer_cannot_tell_a_member_that_it_has_lost_nothing() -> None:
    """A member that restored a backup would write a second history over its log."""
    pen = Pen()
    pen.join(2)
    member = Stage(pen, 1, settled=False)
    assert Guest(pen, 5, pen.certificate(INVITE)).meet(member)
    assert not of(member.handle(RunSubmitted(1, submit())), Reply)
    assert member.wait_for(Reply)


def test_events_alone_let_nobody_in() -> None:
    """Whoever knows the coterie may tell its beginnings; that somebody takes us for a member, its records show."""
    pen = Pen()
    guest = Guest(pen, 5, pen.certificate(INVITE))
    guest.newcomer.handle_frame(key(1).peer_id, encode_message(Events((pen.genesis.data,))))
    assert not guest.newcomer.get_entry_chain()
    guest.newcomer.handle_frame(key(1).peer_id, encode_message(PeerRecords(())))
    assert guest.newcomer.get_entry_chain() == (pen.genesis, guest.entry)


def test_who_entered_by_a_long_token_that_was_used_up_tells_its_user_once() -> None:
    """It takes itself for a member: its token told it how the coterie began."""
    pen = Pen()
    certificate = pen.certificate(INVITE)
    founder = Stage(pen, 1)
    assert Guest(pen, 5, certificate).meet(founder)
    late = Pen()
    entry = late.join_with(6, certificate, INVITE)
    guest = Stage(late, 6)
    for told in (1, 0):
        greeting = guest.handle(PeerConnected(founder.peer))
        answers = [effect for data in frames_for(founder.peer, greeting, guest) for effect in founder.frame(6, data)]
        assert entry.cid not in founder.saved
        heard = [effect for data in frames_for(guest.peer, answers, founder) for effect in guest.frame(1, data)]
        refusals = of(heard, MembershipRejected)
        assert len(refusals) == told
        assert all("it has let in guest 5" in refusal.reason for refusal in refusals)
        guest.disconnect(1)
