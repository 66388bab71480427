"""Tests which newcomers a member lets in, and which it refuses with a reason: it alone judges those that come to it."""

from collections import deque

import pytest

from coterie_protocols.clock.event import Event, shorten_frontier
from coterie_protocols.clock.ops import Join, Rules
from coterie_protocols.effects import Effect, Save, Send, SendEvents
from coterie_protocols.replica.credentials import NON_MEMBER_EVENTS_MAX
from coterie_protocols.stimuli import HandshakeCompleted, PeerConnected
from coterie_protocols.sync.message_encoding import encode_message
from coterie_protocols.sync.messages import Announcement, Events, JoinRejected, PeerRecords, SyncDone
from coterie_protocols.sync.peer_exchange import sign_peer_record
from protocols.building import Pen, key
from protocols.stage import Stage, of, sends

INVITE = 900
EXPIRES_MS = 2_000_000
"""Stages begin at 1,000,000 unless told otherwise."""
LATE_MS = 1_800_000_000_000


def converse(*pairs: tuple[Stage, Stage]) -> None:
    """Connects pairs of peers, and lets each hear what the other sends until they have nothing more to say."""
    for one, other in pairs:
        post = deque[tuple[Stage, Effect]]()
        for met in (PeerConnected, HandshakeCompleted):
            post += [
                (here, effect)
                for here, there in ((one, other), (other, one))
                for effect in here.handle(met(there.peer))
            ]
        while post:
            sender, effect = post.popleft()
            receiver = other if sender is one else one
            for data in frames(effect, sender, receiver):
                post += [(receiver, answer) for answer in receiver.frame(sender.me, data)]
        one.disconnect(other.me)
        other.disconnect(one.me)


def frames(effect: Effect, sender: Stage, receiver: Stage) -> list[bytes]:
    """Lists the frames that the shell of the sender makes of an effect."""
    if isinstance(effect, Send) and effect.peer == receiver.peer:
        return [effect.data]
    if isinstance(effect, SendEvents) and effect.peer == receiver.peer:
        events = [event.data for event in sender.saved.values() if event.cid not in receiver.saved]
        clock = sender.replica.clock
        done = SyncDone(shorten_frontier(clock.frontier), clock.fingerprint, effect.reply_requested)
        return [*(encode_message(Events((data,))) for data in events), encode_message(done)]
    return []


def refusals(effects: list[Effect]) -> list[str]:
    """Lists the reasons that strangers were told."""
    return [message.reason for _, message in sends(effects) if isinstance(message, JoinRejected)]


def entries(effects: list[Effect]) -> list[Event]:
    """The entries that were taken in."""
    return [effect.event for effect in of(effects, Save) if effect.event.header.prev is None]


def guest(pen: Pen, number: int, **terms: int) -> Event:
    """A newcomer's entry, which nobody has seen yet."""
    entry = pen.join_with(number, pen.certificate(INVITE, **terms), INVITE)
    pen.events.remove(entry)
    return entry


def test_an_invitation_that_has_expired_by_the_clock_at_the_door_lets_nobody_in() -> None:
    pen = Pen()
    late = guest(pen, 2, expires_ms=EXPIRES_MS)
    stage = Stage(pen, 1, wall_ms=LATE_MS)
    effects = stage.hear(late, by=2)
    (reason,) = refusals(effects)
    assert "valid until 1970-01-01 00:33 UTC, and the admitting machine's time is 2027-01-15 08:00 UTC" in reason
    assert "ask an admin for a new invitation" in reason
    assert not of(effects, Save)
    assert len(stage.replica.state.members) == 1


def test_the_entries_of_others_that_a_stranger_shows_are_judged_like_its_own() -> None:
    pen = Pen()
    expired, good = guest(pen, 2, expires_ms=EXPIRES_MS), guest(pen, 3)
    stage = Stage(pen, 1, wall_ms=LATE_MS)
    effects = stage.hear(expired, good, by=3)
    assert entries(effects) == [good]
    assert not refusals(effects)
    assert not stage.replica.clock.has_event(expired.cid)


def test_nothing_but_entries_gets_from_a_stranger_into_the_clock() -> None:
    pen = Pen()
    pen.join(2)
    stage = Stage(pen, 1)
    entry = guest(pen, 3)
    its_own, by_a_member = pen.write(3, parents=[entry]), pen.write(2, parents=[entry])
    assert entries(stage.hear(entry, its_own, by_a_member, by=3)) == [entry]
    assert not stage.replica.clock.is_recent_or_pending(its_own.cid)
    assert not stage.replica.clock.is_recent_or_pending(by_a_member.cid)


@pytest.mark.parametrize("crowd", [0, 30])
def test_who_lets_somebody_in_writes_so_at_once_however_many_heads_there_are(crowd: int) -> None:
    pen = Pen()
    for number in range(10, 10 + crowd):
        pen.write(number, parents=[pen.join(number)])
    stage = Stage(pen, 1, settled=False)
    stage.wait(4.0)
    entry = guest(pen, 2)
    (taken, witness) = [effect.event for effect in of(stage.hear(entry, by=2), Save)]
    assert taken == entry
    assert (witness.ops, witness.header.author) == ((), stage.peer)
    assert entry.cid in witness.header.parents


def test_during_its_recovery_a_peer_lets_in_and_writes_so_later() -> None:
    pen = Pen()
    pen.join(9)
    stage = Stage(pen, 1, settled=False)
    entry = guest(pen, 2)
    assert len(of(stage.hear(entry, by=2), Save)) == 1
    _, witness = stage.wait_for(Save)
    assert entry.cid in witness.event.header.parents


def test_who_joined_while_a_member_slept_is_let_in_with_an_invitation_that_has_expired_since() -> None:
    """The sleeper knows 3, which let in 4, which let in 5."""
    pen = Pen()
    pen.join(2)
    pen.join(3)
    before = list(pen.events)
    terms = {"expires_ms": EXPIRES_MS, "uses": 2}
    awake = {number: Stage(pen, number, known=[*before, *entry]) for number, entry in guests_of(pen, terms).items()}
    converse((awake[3], awake[4]), (awake[4], awake[5]))
    sleeper = Stage(pen, 2, known=before, wall_ms=LATE_MS)
    assert refusals(sleeper.hear(pen.entries[5], by=5))  # the entry alone proves nothing
    converse((awake[5], sleeper))
    assert {key(number).peer_id for number in range(1, 6)} == set(sleeper.replica.state.members)
    assert sleeper.replica.state.digest() == awake[5].replica.state.digest()


def guests_of(pen: Pen, terms: dict[str, int]) -> dict[int, list[Event]]:
    """The events that the member 3 and the newcomers 4 and 5 know beside the others."""
    return {3: [], 4: [guest(pen, 4, **terms)], 5: [guest(pen, 5, **terms)]}


def test_a_long_chain_of_doors_is_shown_in_frames_that_strangers_may_send() -> None:
    """Each newcomer was let in by the one before it, and the sleeper knows the first alone."""
    pen = Pen()
    pen.join(2)
    before = list(pen.events)
    certificate = pen.certificate(INVITE, uses=20, expires_ms=EXPIRES_MS)
    for number in range(3, 15):
        pen.write(number - 1, parents=[pen.join_with(number, certificate, INVITE)])
    sleeper = Stage(pen, 1, known=before, wall_ms=LATE_MS)
    shown = [each for _, each in sends(Stage(pen, 14).handle(HandshakeCompleted(sleeper.peer)))]
    for frame in shown:
        assert isinstance(frame, Events)
        assert len(frame.events) <= NON_MEMBER_EVENTS_MAX
        assert not refusals(sleeper.tell(14, frame))
    assert len(sleeper.replica.state.members) == 14


def test_a_newcomer_is_introduced_to_the_others_with_its_witness() -> None:
    pen = Pen()
    pen.join(2)
    stage = Stage(pen, 1)
    stage.connect(2)
    entry = guest(pen, 3)
    stage.handle(PeerConnected(key(3).peer_id))
    witness = of(stage.hear(entry, by=3), Save)[1].event
    record = sign_peer_record(key(3), 1, ("/ip4/127.0.0.1/tcp/3",))
    told = [each for peer, each in sends(stage.tell(3, PeerRecords((record.envelope,)))) if peer == key(2).peer_id]
    assert told[0] == Events((entry.data, witness.data))


def test_only_members_that_were_there_before_are_witnesses() -> None:
    pen = Pen()
    pen.join(2)
    late = guest(pen, 3, expires_ms=EXPIRES_MS)
    accomplice = guest(pen, 4)
    by_a_stranger = pen.write(8, parents=[late], prev=pen.genesis)
    by_itself = pen.write(3, parents=[late])
    by_entering = pen.join(5, parents=[pen.genesis, late])
    stage = Stage(pen, 1, known=[pen.genesis, pen.entries[2]], wall_ms=LATE_MS)
    for witness in (by_a_stranger, by_itself, by_entering):
        assert refusals(stage.hear(late, accomplice, witness, by=3))
        assert not stage.replica.clock.has_event(late.cid)


def test_a_used_invitation_does_not_reach_whoever_holds_no_proof_for_it() -> None:
    """The names of members are for those that were invited."""
    pen = Pen()
    certificate = pen.certificate(INVITE)
    stage = Stage(pen, 1)
    stage.hear(guest(pen, 2), by=2)
    forged = pen.join_with(3, certificate, 901)  # the proof is by another key
    assert not refusals(stage.hear(forged, by=3))


def test_a_one_use_invitation_used_on_both_sides_of_a_split_keeps_both() -> None:
    pen = Pen()
    pen.join(2)
    before = list(pen.events)
    left, right = Stage(pen, 1, known=before), Stage(pen, 2, known=before)
    newcomers = [Stage(pen, number, known=[pen.genesis, guest(pen, number)]) for number in (3, 4)]
    converse((newcomers[0], left), (newcomers[1], right))
    converse((left, right), (left, right))
    for stage in (left, right):
        assert len(stage.replica.state.members) == 4
        ((first, second),) = stage.replica.state.authority.find_overused_invitations()
        assert {first.name, second.name, first.uses} == {"peer 3", "peer 4", 1}
    assert left.replica.state.digest() == right.replica.state.digest()
    assert "it was already used by" in refusals(left.hear(guest(pen, 5), by=5))[0]


def test_a_stranger_is_greeted_as_soon_as_others_tell_that_it_is_a_member() -> None:
    pen = Pen()
    pen.join(2)
    late = guest(pen, 3, expires_ms=EXPIRES_MS)
    stage = Stage(pen, 1, wall_ms=LATE_MS)
    stage.connect(2)
    stage.handle(PeerConnected(key(3).peer_id))
    assert refusals(stage.hear(late, by=3))
    told = [message for peer, message in sends(stage.hear(late, by=2)) if peer == key(3).peer_id]
    assert any(isinstance(message, Announcement) for message in told)


def test_an_admin_brings_the_rules_to_a_coterie_of_the_first_release_once_it_has_caught_up() -> None:
    pen = Pen(rules=False)
    pen.join(2)
    certificate = pen.certificate(INVITE)
    guests = [pen.join_with(number, certificate, INVITE) for number in (3, 4)]
    left_out = max(guests, key=lambda event: event.cid)
    assert not written(Stage(pen, 2), Rules)
    admin = Stage(pen, 1, settled=False)
    assert not written(admin, Rules)
    members = set(admin.replica.state.members)
    admin.wait(5.0)
    assert written(admin, Rules) == [Rules(invalidated_entries=(left_out.cid,))]
    assert set(admin.replica.state.members) == members
    assert written(Stage(pen, 1), Rules) == written(admin, Rules)  # there are rules now
    assert len(written(admin, Join)) == 0


def written(stage: Stage, kind: type[Rules | Join]) -> list[object]:
    """The ops of a kind that the peer has in its log."""
    mine = [event for event in stage.saved.values() if event.header.author == stage.peer]
    return [op for event in mine for op in event.ops if isinstance(op, kind)]
