"""Tests that a replica removes members, sends removal notices, and handles its own removal."""

from collections.abc import Sequence
from dataclasses import replace
from random import Random

import pytest

from coterie_protocols.clock.event import Event
from coterie_protocols.clock.genesis_and_join import issue_certificate
from coterie_protocols.clock.ops import Claim, Genesis, Join, RecoveryKey, Remove, SetRoles, SetSuccessor
from coterie_protocols.effects import Effect, LocalPeerRemoved, MembershipRejected, Reply, SendRemovalNotice, StartTask
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import NotAllowed, NotFound, TryLater, UserError
from coterie_protocols.replica.members.revoked_joins import FALLBACK_DELAY_S, GOOD_FAITH_PERIOD_MS
from coterie_protocols.stimuli import (
    PeerConnected,
    RecoveryKeyCreated,
    RemovalRequested,
    RoleChangeRequested,
    SuccessorChosen,
)
from coterie_protocols.sync.message_encoding import decode_frame_untrusted
from coterie_protocols.sync.messages import Events, JoinRejected
from protocols.builders import NEVER_MS, EventBuilder, claim, done, key, run_of, submit
from protocols.histories import Observer
from protocols.removal_vectors import ANNA, BEN, CARL, DORA, FOUNDER, build_coterie
from protocols.replica_harness import ReplicaHarness, of, sends


def answer(effects: list[Effect]) -> Exception | None:
    """Return the error in the reply, or None on success."""
    (response,) = of(effects, Reply)
    return response.error


def remove(stage: ReplicaHarness, member: int, since: Cid | None = None) -> list[Effect]:
    """Request a member's removal as the user."""
    return stage.handle(RemovalRequested(1, key(member).peer_id, since, "lost"))


def get_removal_notices(effects: list[Effect]) -> list[tuple[str, str]]:
    """Return (peer, reason) for each removal notice."""
    notices = list[tuple[str, str]]()
    for effect in of(effects, SendRemovalNotice):
        *_, event, rejection = map(decode_frame_untrusted, effect.frames)
        assert isinstance(event, Events)
        assert isinstance(rejection, JoinRejected)
        notices.append((effect.peer, rejection.reason))
    return notices


def test_removed_member_gets_a_removal_notice_immediately() -> None:
    stage = ReplicaHarness(build_coterie(), ANNA)
    stage.connect(CARL)
    effects = remove(stage, CARL)
    assert answer(effects) is None
    ((peer, reason),) = get_removal_notices(effects)
    assert peer == key(CARL).peer_id
    assert "peer 2 removed this machine from the coterie at 1970-01-01 00:16 UTC: lost" in reason
    stage.disconnect(CARL)
    assert get_removal_notices(stage.handle(PeerConnected(key(CARL).peer_id)))  # and again whenever it reconnects


def test_claim_of_a_removed_member_is_taken_over_before_its_lease_expires() -> None:
    pen = build_coterie()
    run = pen.write(FOUNDER, submit())
    pen.write(CARL, claim(run_of(run)))
    pen.join(7)
    stage = ReplicaHarness(pen, 7)
    stage.connect(CARL, ANNA)
    before = stage.now
    stage.deliver_events(pen.remove(ANNA, CARL))
    at, start = stage.wait_for(StartTask, 5.0)
    assert (start.run, start.attempt) == (run_of(run), 2)
    assert at < 2.0 < stage.settings.scheduler.lease_s + before


def test_removal_invalidates_events_from_a_given_event_on() -> None:
    pen = build_coterie()
    pen.write(CARL)
    first = pen.write(CARL, submit())
    stage = ReplicaHarness(pen, ANNA)
    assert len(stage.replica.state.runs) == 1
    assert answer(remove(stage, CARL, first.cid)) is None
    assert not stage.replica.state.runs
    assert answer(remove(stage, CARL, pen.entries[CARL].cid)) is None  # a second removal can move the cutoff earlier
    assert isinstance(answer(remove(stage, BEN, first.cid)), NotFound)


def test_ineffective_removals_are_rejected() -> None:
    pen = build_coterie()
    stage = ReplicaHarness(pen, BEN)
    stage.connect(FOUNDER)
    error = answer(remove(stage, ANNA))
    assert isinstance(error, NotAllowed)
    assert "peer 2 is a higher-ranking admin than this machine" in error.message
    assert error.hint == "run the command on one of these machines: peer 1"
    assert answer(remove(stage, CARL)) is None
    error = answer(remove(stage, CARL))
    assert isinstance(error, UserError)
    assert "peer 4 is no longer a member: it was removed by peer 3" in error.message
    assert isinstance(answer(remove(stage, 99)), NotFound)


def test_worker_can_leave_but_cannot_remove_others() -> None:
    stage = ReplicaHarness(build_coterie(), CARL)
    assert isinstance(answer(remove(stage, BEN)), NotAllowed)
    assert isinstance(answer(remove(stage, CARL)), TryLater)  # no member is connected to receive it
    stage.connect(BEN)
    effects = remove(stage, CARL)
    assert answer(effects) is None
    assert [item.is_voluntary for item in of(effects, LocalPeerRemoved)] == [True]


def test_the_only_admin_cannot_leave() -> None:
    pen = EventBuilder()
    pen.join(CARL)
    stage = ReplicaHarness(pen, FOUNDER)
    stage.connect(CARL)
    error = answer(remove(stage, FOUNDER))
    assert isinstance(error, UserError)
    assert "only admin" in error.message


def test_invitees_stay_when_an_admin_leaves() -> None:
    pen = build_coterie()
    pen.join(DORA, issuer=BEN)
    stage = ReplicaHarness(pen, BEN)
    stage.connect(ANNA)
    remove(stage, BEN)
    assert {key(number).peer_id for number in (FOUNDER, ANNA, CARL, DORA)} == set(stage.replica.state.members)


def test_the_history_of_removed_invitees_stays_when_an_admin_leaves() -> None:
    pen = build_coterie()
    pen.join(DORA, issuer=BEN)
    written = pen.write(DORA)
    stage = ReplicaHarness(pen, BEN)
    stage.connect(ANNA)
    remove(stage, DORA)
    remove(stage, BEN)
    assert stage.replica.state.authority.had_role(written.header, "submit")
    assert key(DORA).peer_id not in stage.replica.state.members


def test_voiding_an_admins_events_does_not_bring_back_an_invitee_that_they_removed() -> None:
    pen = build_coterie()
    theft = pen.write(BEN)
    pen.join(DORA, issuer=BEN)
    remove(ReplicaHarness(pen, BEN), DORA)
    stage = ReplicaHarness(pen, FOUNDER)
    assert key(DORA).peer_id in stage.replica.state.authority.former
    assert answer(stage.handle(RemovalRequested(1, key(BEN).peer_id, since=theft.cid, reason=""))) is None
    assert key(DORA).peer_id not in stage.replica.state.members


def test_role_changes_and_successor() -> None:
    pen = build_coterie()
    stage = ReplicaHarness(pen, ANNA)
    assert answer(stage.handle(RoleChangeRequested(1, key(CARL).peer_id, frozenset(("work",))))) is None
    assert answer(stage.handle(RoleChangeRequested(2, key(CARL).peer_id, frozenset(("submit",))))) is None
    assert stage.replica.state.members[key(CARL).peer_id].roles == {"submit"}
    assert answer(stage.handle(SuccessorChosen(3, key(BEN).peer_id))) is None
    rejection = answer(stage.handle(SuccessorChosen(4, key(CARL).peer_id)))
    assert isinstance(rejection, UserError)
    assert rejection.hint.endswith("coterie peer role 'peer 4' --add admin")
    assert isinstance(answer(stage.handle(RoleChangeRequested(5, key(ANNA).peer_id, frozenset(("work",))))), UserError)
    assert [type(op) for event in pen.events[-3:] for op in event.ops] == [SetRoles, SetRoles, SetSuccessor]


def test_removal_is_recognized_despite_missing_ancestors() -> None:
    pen = build_coterie()
    initial_events = list(pen.events)
    pen.write(BEN)
    removal = pen.remove(ANNA, CARL)
    stage = ReplicaHarness(pen, CARL, known=initial_events)
    stage.connect(ANNA)
    (notice,) = of(stage.deliver_events(removal, by=ANNA), LocalPeerRemoved)
    assert "peer 2 removed this machine" in notice.message
    assert not notice.is_voluntary


def test_unauthorized_removal_is_ignored() -> None:
    pen = build_coterie()
    initial_events = list(pen.events)
    pen.write(FOUNDER)
    stage = ReplicaHarness(pen, ANNA, known=initial_events)
    stage.connect(BEN)
    assert not of(stage.deliver_events(pen.remove(BEN, ANNA), by=BEN), LocalPeerRemoved)


@pytest.mark.parametrize("is_genesis", [True, False], ids=["second genesis", "forged certificate"])
def test_an_entry_that_cannot_be_validated_is_no_removal_notice(is_genesis: bool) -> None:
    pen = build_coterie()
    stage = ReplicaHarness(pen, BEN)
    stage.connect(CARL)
    forged = replace(pen.certificate(DORA, ("admin",), expires_ms=2_000), signature=bytes(64))
    entry = Genesis("other", bytes(16)) if is_genesis else Join(forged, bytes(64), "other", (), 0)
    event = pen.write(DORA, entry, Remove(key(BEN).peer_id, 0, None), parents=[pen.write(FOUNDER)])
    assert not of(stage.deliver_events(event, by=CARL), LocalPeerRemoved)


def test_a_demoted_admins_backdated_event_is_no_removal_notice() -> None:
    pen = build_coterie()
    pen.write(ANNA)
    pen.set_roles(FOUNDER, ANNA, "observe")
    stage = ReplicaHarness(pen, CARL)
    stage.connect(ANNA)
    event = pen.remove(ANNA, CARL, parents=[pen.write(FOUNDER)], prev=pen.entries[ANNA])
    assert not of(stage.deliver_events(event, by=ANNA), LocalPeerRemoved)


def test_an_admin_with_a_forked_log_can_leave() -> None:
    pen = EventBuilder()
    pen.join(CARL)
    pen.write(FOUNDER, time_ms=2_000)
    pen.write(FOUNDER, prev=pen.genesis)
    pen.set_roles(FOUNDER, CARL, "admin")
    stage = ReplicaHarness(pen, FOUNDER)
    stage.connect(CARL)
    assert answer(remove(stage, FOUNDER)) is None


def test_removed_machine_stops_working_and_ignores_messages() -> None:
    pen = build_coterie()
    stage = ReplicaHarness(pen, CARL)
    stage.connect(ANNA)
    run = pen.write(FOUNDER, submit())
    stage.deliver_events(run, by=ANNA)
    stage.wait_for(StartTask)
    assert any(isinstance(op, Claim) for event in pen.events for op in event.ops)
    effects = stage.deliver_events(pen.remove(ANNA, CARL), by=ANNA)
    assert of(effects, LocalPeerRemoved)
    assert not stage.deliver_events(pen.write(ANNA, submit()), by=ANNA)
    assert not [effect for _, effect in stage.wait(30.0) if isinstance(effect, StartTask)]


def test_admin_removes_peers_with_revoked_invitations_and_keeps_their_results() -> None:
    pen = build_coterie()
    pen.remove(ANNA, BEN)
    late = pen.join(DORA, issuer=BEN)
    work = pen.write(DORA)
    stage = ReplicaHarness(pen, FOUNDER, wall_ms=2_000)
    [op] = (op for event in pen.events for op in event.ops if isinstance(op, Remove) and op.member == key(DORA).peer_id)
    assert (op.member, op.last) == (key(DORA).peer_id, work.cid)
    assert late.cid not in {member.entry for member in stage.replica.state.members.values()}


def test_work_is_invalid_after_the_good_faith_period() -> None:
    pen = build_coterie()
    pen.remove(ANNA, BEN)
    pen.join(DORA, issuer=BEN)
    ReplicaHarness(pen, FOUNDER, wall_ms=GOOD_FAITH_PERIOD_MS + 10_000)
    [op] = (op for event in pen.events for op in event.ops if isinstance(op, Remove) and op.member == key(DORA).peer_id)
    assert op.last is None


def test_another_admin_removes_revoked_peers_as_a_fallback() -> None:
    pen = build_coterie()
    admins = sorted((FOUNDER, ANNA), key=lambda number: key(number).peer_id)
    pen.remove(ANNA, BEN)
    stage = ReplicaHarness(pen, admins[1])
    stage.connect(admins[0])
    entry = pen.join(DORA, issuer=BEN)
    stage.deliver_events(entry, by=admins[0])
    assert stage.replica.state.authority.revoked_joins
    stage.wait(FALLBACK_DELAY_S + 1)
    assert not stage.replica.state.authority.revoked_joins


def test_rejects_revoked_invitations_and_removed_keys() -> None:
    pen = build_coterie()
    pen.remove(ANNA, BEN)
    initial_events = list(pen.events)
    late = pen.join(DORA, issuer=BEN)
    stage = ReplicaHarness(pen, ANNA, known=initial_events)
    messages = [
        decode_frame_untrusted(effect.data) for effect in stage.deliver_events(late, by=DORA) if hasattr(effect, "data")
    ]
    (response,) = [item for item in messages if isinstance(item, JoinRejected)]
    assert "the invitation was revoked when its issuer peer 3 was removed" in response.reason
    again = pen.join_with(BEN, pen.certificate(950), 950)
    messages = [
        decode_frame_untrusted(effect.data) for effect in stage.deliver_events(again, by=BEN) if hasattr(effect, "data")
    ]
    assert any("cannot rejoin with the same key" in item.reason for item in messages if isinstance(item, JoinRejected))


def test_invalid_events_of_a_former_member_are_not_used_as_parents() -> None:
    pen = build_coterie()
    pen.remove(ANNA, CARL)
    invalid = pen.write(CARL, parents=[pen.entries[CARL]])
    stage = ReplicaHarness(pen, ANNA)
    assert invalid.cid in {head.cid for head in stage.replica.clock.heads}
    stage.handle_submission(submit())
    assert invalid.cid not in pen.events[-1].header.parents


def promoted(by: int) -> tuple[EventBuilder, ReplicaHarness]:
    """Return Carl's harness after he has joined as a worker and been promoted to admin."""
    pen = build_coterie()
    carl = ReplicaHarness(pen, CARL)
    carl.connect(by)
    admin = ReplicaHarness(pen, by)
    assert answer(admin.handle(RoleChangeRequested(1, key(CARL).peer_id, frozenset(("admin", "work"))))) is None
    carl.deliver_events(pen.events[-1], by=by)
    return pen, carl


def test_a_member_that_becomes_an_admin_invites_by_a_second_key() -> None:
    pen, carl = promoted(ANNA)
    second = carl.replica.issuer_key.get()
    assert second is not None
    assert second.peer_id not in {key(CARL).peer_id, *carl.replica.state.members}
    (entry,) = [event for event in carl.saved.values() if event.header.author == second.peer_id]
    pen.events.append(entry)
    invite = key(950)
    certificate = issue_certificate(
        second, coterie=pen.coterie, invite=invite.peer_id, roles=("work",), labels=(), expires_ms=NEVER_MS, uses=1
    )
    guest = pen.join_with(DORA, certificate, 950, parents=[entry])
    observer = Observer(pen.coterie)
    observer.receive_all(pen.events)
    assert observer.clock.count == len(pen.events)
    assert key(DORA).peer_id in observer.state.members
    assert second.peer_id not in observer.state.members

    founder = ReplicaHarness(pen, FOUNDER)
    remove(founder, CARL)
    assert key(DORA).peer_id in founder.replica.state.members  # the removal retains this invitee
    late = pen.join_with(8, certificate, 950, parents=[entry])
    founder.sync_events(late)
    assert key(8).peer_id not in founder.replica.state.members
    assert guest.header.author in founder.replica.state.members


def test_junior_admin_cannot_promote_a_senior_member() -> None:
    """Dora joined after Carl, so she ranks below him."""
    pen = build_coterie()
    pen.join_with(DORA, pen.certificate(990, ("admin",), expires_ms=20_000), 990)
    stage = ReplicaHarness(pen, DORA)
    assert isinstance(
        answer(stage.handle(RoleChangeRequested(1, key(CARL).peer_id, frozenset(("admin",))))), NotAllowed
    )


def test_work_of_a_revoked_peer_is_not_rerun_while_admins_decide() -> None:
    pen = build_coterie()
    run = pen.write(FOUNDER, submit())
    pen.join(DORA, issuer=BEN)
    claim_event = pen.write(DORA, claim(run_of(run)))
    finished = pen.write(DORA, done(run_of(run), claim_event))
    stage = ReplicaHarness(pen, CARL)
    stage.connect(ANNA)
    removal = pen.remove(ANNA, BEN, parents=[pen.entries[ANNA]])
    stage.deliver_events(removal, by=ANNA)
    assert not [effect for _, effect in stage.wait(5.0) if isinstance(effect, StartTask)]
    stage.deliver_events(pen.remove(ANNA, DORA, finished), by=ANNA)
    assert not [effect for _, effect in stage.wait(60.0) if isinstance(effect, StartTask)]


def test_recovery_key_is_sent_to_members_immediately() -> None:
    pen = EventBuilder()
    pen.join(2)
    stage = ReplicaHarness(pen, 1)
    stage.connect(2)
    effects = stage.handle(RecoveryKeyCreated(1, key(800).peer_id))
    assert answer(effects) is None
    ((event, _),) = stage.written(effects, RecoveryKey)
    assert (key(2).peer_id, Events((event.data,))) in sends(effects)


def test_only_an_admin_makes_recovery_keys() -> None:
    pen = EventBuilder()
    pen.join(2)
    assert isinstance(answer(ReplicaHarness(pen, 2).handle(RecoveryKeyCreated(1, key(800).peer_id))), UserError)


@pytest.mark.parametrize("is_promoted", [False, True], ids=["joined", "promoted"])
def test_removal_by_an_admin_that_the_member_has_never_seen(is_promoted: bool) -> None:
    pen = build_coterie()
    absent = ReplicaHarness(pen, CARL)
    pen.join(7, *(("work",) if is_promoted else ("admin", "work")))
    if is_promoted:
        pen.set_roles(FOUNDER, 7, "admin", "work")
    pen.remove(7, CARL)
    [notice] = of(ReplicaHarness(pen, ANNA).handle(PeerConnected(key(CARL).peer_id)), SendRemovalNotice)
    absent.connect(ANNA)
    effects = [effect for frame in notice.frames for effect in absent.frame(ANNA, frame)]
    assert bool(of(effects, LocalPeerRemoved)) != is_promoted
    assert [effect.is_removal for effect in of(effects, MembershipRejected)] == [True] * is_promoted


def write_departure(pen: EventBuilder, member: int, keep: Sequence[int] = (), prev: Event | None = None) -> Event:
    return pen.write(member, Remove(key(member).peer_id, 0, None, "", pen.get_entry_prefixes(keep)), prev=prev)


@pytest.mark.parametrize("forks", [False, True])
def test_the_key_of_an_admin_whose_departure_is_confirmed_excludes_nobody(forks: bool) -> None:
    pen = build_coterie()
    pen.join(DORA, issuer=BEN)
    run = run_of(pen.write(BEN, submit()))
    departure = write_departure(pen, BEN, [DORA])
    ReplicaHarness(pen, FOUNDER)
    count = len(pen.events)
    ReplicaHarness(pen, ANNA)
    assert not [op for event in pen.events[count:] for op in event.ops if isinstance(op, Remove)], "once"
    write_departure(pen, BEN, prev=pen.entries[BEN] if forks else departure)
    for seed in range(3):
        observer = Observer(pen.coterie)
        observer.receive_all(pen.events, Random(seed))
        assert key(DORA).peer_id in observer.state.members
        assert observer.state.run(run) is not None
        assert observer.state.authority.former[key(BEN).peer_id].event == departure.cid


@pytest.mark.parametrize("obstacle", ["rank", "no admin", "recovery key", "fork"])
def test_a_departure_is_not_confirmed_if_that_is_useless_or_harmful(obstacle: str) -> None:
    pen = build_coterie()
    member, me = {"rank": (FOUNDER, ANNA), "no admin": (CARL, FOUNDER)}.get(obstacle, (BEN, FOUNDER))
    pen.write(member, *([RecoveryKey(key(900).peer_id)] if obstacle == "recovery key" else []))
    keep = [ANNA, BEN, CARL] if member == FOUNDER else []
    write_departure(pen, member, keep, pen.entries[member] if obstacle == "fork" else None)
    count = len(pen.events)
    assert ReplicaHarness(pen, me).replica.state.authority.has_role(key(me).peer_id, "admin")
    assert not [op for event in pen.events[count:] for op in event.ops if isinstance(op, Remove)]
