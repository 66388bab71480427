"""Tests that removed members stay removed, whatever they write later and however they backdate it."""

from coterie_protocols.clock.event import Event
from coterie_protocols.clock.ops import RecoveryKey, Remove, Role, SetSuccessor
from coterie_protocols.membership.authority import Authority, extract_authority_ops, resolve_authority
from protocols.builders import EventBuilder, claim, done, key, run_of, submit
from protocols.histories import Observer
from protocols.removal_vectors import (
    ANNA,
    BEN,
    CARL,
    DORA,
    FOUNDER,
    PAPER,
    build_coterie,
    build_false_promotion_history,
    build_mixed_entry_history,
    build_recovery_history,
    build_unranked_history,
    leave,
    recover,
)


def compute_authority(pen: EventBuilder) -> Authority:
    """Return the authority after all events."""
    observer = Observer(pen.coterie)
    observer.receive_all(pen.events)
    assert observer.clock.count == len(pen.events)
    return observer.state.authority


def members(pen: EventBuilder) -> set[int]:
    """Return the key numbers of the remaining members."""
    authority = compute_authority(pen)
    return {number for number in pen.entries if key(number).peer_id in authority.members}


def roles(pen: EventBuilder, number: int) -> set[Role]:
    """Return a peer's current roles."""
    member = compute_authority(pen).members.get(key(number).peer_id)
    return set() if member is None else set(member.roles)


def status(pen: EventBuilder, run: Event) -> tuple[str, str | None]:
    """Return the phase and result of a run's only task."""
    observer = Observer(pen.coterie)
    observer.receive_all(pen.events)
    run_state = observer.state.run(run_of(run))
    assert run_state is not None
    task_state = run_state.get_task_state("t", observer.state.authority)
    return task_state.phase, task_state.done.op.status if task_state.done else None


def test_removal_records_its_author_and_reason() -> None:
    pen = build_coterie()
    removal = pen.remove(ANNA, CARL)
    authority = compute_authority(pen)
    assert members(pen) == {FOUNDER, ANNA, BEN}
    former = authority.former[key(CARL).peer_id]
    assert (former.by, former.event, former.reason) == (key(ANNA).peer_id, removal.cid, "why not")
    assert former.member.name == "peer 4"


def test_removal_keeps_results_and_reopens_claimed_tasks() -> None:
    pen = build_coterie()
    first, second, third = (pen.write(FOUNDER, submit()) for _ in range(3))
    claim_event = pen.write(CARL, claim(run_of(first)))
    pen.write(CARL, done(run_of(first), claim_event))
    pen.write(CARL, claim(run_of(second)))
    late = pen.write(CARL, claim(run_of(third)))
    pen.remove(ANNA, CARL, pen.events[-2])
    pen.write(CARL, done(run_of(third), late))
    assert status(pen, first) == ("ended", "success")
    assert [status(pen, run) for run in (second, third)] == [("open", None), ("open", None)]


def test_at_most_once_task_fails_when_its_worker_is_removed() -> None:
    pen = build_coterie()
    run = pen.write(FOUNDER, submit(care="at-most-once"))
    pen.write(CARL, claim(run_of(run)))
    pen.remove(ANNA, CARL)
    observer = Observer(pen.coterie)
    observer.receive_all(pen.events)
    run_state, authority = observer.state.run(run_of(run)), observer.state.authority
    assert run_state is not None
    view = run_state.get_view("t", authority)
    assert (view.status, view.reason) == (
        "failure",
        "the task may run at most once, and the machine that was running it was removed",
    )


def test_only_runs_submitted_before_the_removal_are_valid() -> None:
    pen = build_coterie()
    before = pen.write(CARL, submit())
    pen.remove(ANNA, CARL)
    after = pen.write(CARL, submit())
    observer = Observer(pen.coterie)
    observer.receive_all(pen.events)
    assert [run.id for run in observer.state.runs] == [run_of(before)]
    assert run_of(after) != run_of(before)


def test_backdating_changes_nothing() -> None:
    """A removed admin writes backdated removals of the other members, on a fork or at the end of its log."""
    pen = build_coterie()
    own_event = pen.write(BEN)
    pen.remove(ANNA, BEN)
    digest = _digest(pen)
    for prev in (pen.entries[BEN], own_event):
        for victim in (ANNA, CARL):
            pen.remove(BEN, victim, pen.entries[victim], parents=[pen.genesis], prev=prev)
    assert members(pen) == {FOUNDER, ANNA, CARL}
    assert _digest(pen) == digest


def _digest(pen: EventBuilder) -> str:
    observer = Observer(pen.coterie)
    observer.receive_all(pen.events)
    return observer.state.digest()


def test_removal_keeps_the_branch_of_the_named_last_event() -> None:
    pen = build_coterie()
    runs = [pen.write(CARL, submit(workflow=name), prev=pen.entries[CARL]) for name in ("a", "b")]
    pen.write(CARL)
    pen.remove(ANNA, CARL, pen.events[-1])
    observer = Observer(pen.coterie)
    observer.receive_all(pen.events)
    assert [run.id for run in observer.state.runs] == [run_of(runs[1])]


def test_removed_member_restored_from_a_backup_cannot_submit() -> None:
    pen = build_coterie()
    old = pen.write(CARL)
    pen.write(CARL, submit(workflow="new"))
    pen.remove(ANNA, CARL)
    digest = _digest(pen)
    pen.write(CARL, submit(workflow="old"), parents=[old], prev=old)
    assert _digest(pen) != digest  # the digest also covers invalid runs
    observer = Observer(pen.coterie)
    observer.receive_all(pen.events)
    assert [run.submission.op.workflow for run in observer.state.runs if run.submission] == ["new"]


def test_strictest_of_several_removals_applies() -> None:
    pen = build_coterie()
    runs = [pen.write(CARL, submit()) for _ in range(2)]
    parents = [pen.events[-1]]
    pen.remove(ANNA, CARL, runs[1], parents=parents)
    pen.remove(BEN, CARL, runs[0], parents=parents)
    observer = Observer(pen.coterie)
    observer.receive_all(pen.events)
    assert [run.id for run in observer.state.runs] == [run_of(runs[0])]


def test_senior_admin_wins_a_mutual_removal() -> None:
    pen = build_coterie()
    parents = [pen.events[-1]]
    for one, other in ((BEN, ANNA), (ANNA, BEN)):
        pen.remove(one, other, pen.entries[other], parents=parents)
    assert members(pen) == {FOUNDER, ANNA, CARL}


def test_senior_admin_survives_a_cycle_of_removals() -> None:
    pen = build_coterie()
    parents = [pen.events[-1]]
    for one, other in ((ANNA, BEN), (BEN, FOUNDER), (FOUNDER, ANNA)):
        pen.remove(one, other, pen.entries[other], parents=parents)
    assert members(pen) == {FOUNDER, BEN, CARL}  # Anna's op came after her last valid event


def test_junior_admins_and_workers_cannot_remove_a_senior_admin() -> None:
    pen = build_coterie()
    pen.remove(BEN, ANNA)
    pen.remove(ANNA, FOUNDER)
    pen.remove(CARL, BEN)
    assert members(pen) == {FOUNDER, ANNA, BEN, CARL}


def test_removing_an_admin_revokes_its_invitations_except_for_retained_members() -> None:
    pen = build_coterie()
    pen.join(DORA, issuer=BEN)
    pen.remove(ANNA, BEN, keep=[DORA])
    assert DORA in members(pen)
    late = 6
    pen.join(late, issuer=BEN)
    assert late not in members(pen)
    assert compute_authority(pen).revoked_joins == {key(late).peer_id}


def test_work_of_a_revoked_peer_is_valid_once_it_is_removed_explicitly() -> None:
    pen = build_coterie()
    run = pen.write(FOUNDER, submit())
    pen.join(DORA, issuer=BEN)
    pen.remove(ANNA, BEN, parents=[pen.entries[ANNA]])
    claim_event = pen.write(DORA, claim(run_of(run)))
    pen.write(DORA, done(run_of(run), claim_event))
    own = pen.write(DORA, submit())
    assert status(pen, run) == ("open", None)
    pen.remove(DORA, DORA)
    assert status(pen, run) == ("open", None)  # a peer cannot validate its own events
    pen.remove(ANNA, DORA, own)
    assert status(pen, run) == ("ended", "success")
    assert compute_authority(pen).revoked_joins == frozenset()
    observer = Observer(pen.coterie)
    observer.receive_all(pen.events)
    assert [run_state.id for run_state in observer.state.runs] == [run_of(run)]


def test_admin_admitted_by_a_revoked_invitation_has_no_authority() -> None:
    pen = build_coterie()
    pen.remove(ANNA, BEN)
    pen.join(DORA, "admin", issuer=BEN)
    pen.remove(DORA, CARL)
    pen.remove(ANNA, DORA)
    assert members(pen) == {FOUNDER, ANNA, CARL}


def test_role_change_applies_from_a_position_in_the_member_log() -> None:
    pen = build_coterie()
    before = pen.write(CARL, submit())
    pen.set_roles(ANNA, CARL, "work")
    after = pen.write(CARL, submit())
    assert roles(pen, CARL) == {"work"}
    observer = Observer(pen.coterie)
    observer.receive_all(pen.events)
    assert [run.id for run in observer.state.runs] == [run_of(before)]
    assert after in pen.events


def test_concurrent_role_changes_intersect_until_superseded() -> None:
    pen = build_coterie()
    parents = [pen.events[-1]]
    one = pen.set_roles(ANNA, CARL, "work", "submit", last=pen.entries[CARL], parents=parents)
    other = pen.set_roles(BEN, CARL, "work", "observe", last=pen.entries[CARL], parents=parents)
    assert roles(pen, CARL) == {"work"}
    pen.set_roles(BEN, CARL, "submit", after=[one, other])
    assert roles(pen, CARL) == {"submit"}


def test_demoted_admin_cannot_remove_or_invite() -> None:
    pen = build_coterie()
    pen.join(DORA, issuer=BEN)
    demoted = pen.set_roles(ANNA, BEN, "work", keep=[DORA])
    pen.remove(BEN, CARL)
    late = 6
    pen.join(late, issuer=BEN)
    assert members(pen) == {FOUNDER, ANNA, BEN, CARL, DORA}
    pen.set_roles(FOUNDER, BEN, "admin", after=[demoted])
    assert late in members(pen)  # the issuer is an admin again
    pen.remove(BEN, DORA)
    assert DORA not in members(pen)


def test_only_a_senior_admin_can_promote_to_admin() -> None:
    pen = build_coterie()
    late = pen.join_with(DORA, pen.certificate(990, ("admin",), expires_ms=20_000), 990)
    pen.set_roles(DORA, CARL, "admin", "work")
    assert late in pen.events
    assert roles(pen, CARL) == {"work"}
    pen.set_roles(ANNA, CARL, "admin")
    pen.remove(CARL, DORA)
    assert DORA not in members(pen)


def test_a_role_op_cannot_turn_a_member_into_a_secondary_key() -> None:
    assert members(build_false_promotion_history()) == {FOUNDER, ANNA, BEN, CARL}


def test_a_members_entry_with_a_secondary_certificate_has_no_effect() -> None:
    pen = build_mixed_entry_history()
    assert (members(pen), roles(pen, CARL)) == ({FOUNDER, ANNA, BEN, CARL}, {"work"})


def test_a_secondary_key_admits_no_member_that_cannot_be_removed() -> None:
    pen = build_unranked_history()
    assert members(pen) == {FOUNDER, ANNA, CARL}
    pen.events.pop()
    assert members(pen) == {FOUNDER, ANNA, CARL}


def test_successor_ranks_directly_after_the_admin_that_named_it() -> None:
    pen = build_coterie()
    pen.write(FOUNDER, SetSuccessor(key(BEN).peer_id))
    pen.write(
        FOUNDER, Remove(key(FOUNDER).peer_id, 0, None, retained_entries=pen.get_entry_prefixes([ANNA, BEN, CARL]))
    )
    pen.remove(ANNA, BEN)
    assert members(pen) == {ANNA, BEN, CARL}
    pen.remove(BEN, ANNA)
    assert members(pen) == {BEN, CARL}


def test_member_that_left_cannot_rejoin_through_its_own_events() -> None:
    pen = build_coterie()
    pen.write(CARL, Remove(key(CARL).peer_id, 0, None))
    pen.write(CARL, submit())
    assert members(pen) == {FOUNDER, ANNA, BEN}
    assert compute_authority(pen).former[key(CARL).peer_id].by == key(CARL).peer_id


def test_the_last_admin_cannot_leave() -> None:
    pen = build_coterie()
    everybody = pen.get_entry_prefixes([ANNA, BEN, CARL])
    parents = [pen.events[-1]]
    for admin in (FOUNDER, BEN, ANNA):
        pen.write(admin, Remove(key(admin).peer_id, 0, None, retained_entries=everybody), parents=parents)
    assert len(members(pen) - {CARL}) == 1
    pen = build_coterie()
    for admin in (FOUNDER, ANNA, BEN):
        pen.write(admin, Remove(key(admin).peer_id, 0, None, retained_entries=everybody))
    assert members(pen) == {BEN, CARL}  # Ben was the last admin to try to leave


def test_removal_with_an_invalid_last_event_is_ignored() -> None:
    pen = build_coterie()
    foreign_event = pen.write(BEN)
    op = Remove(key(CARL).peer_id, foreign_event.header.seq, foreign_event.cid)
    pen.write(ANNA, op, parents=[foreign_event])
    # `last` is not among the parents.
    pen.write(ANNA, Remove(key(CARL).peer_id, 1, pen.entries[CARL].cid), parents=[foreign_event])
    assert CARL in members(pen)


def test_removal_requires_rules_in_a_legacy_coterie() -> None:
    pen = EventBuilder(rules=False)
    pen.join(CARL)
    pen.remove(FOUNDER, CARL)
    assert CARL in members(pen)


def test_successor_at_the_end_of_a_long_invitation_chain() -> None:
    pen = build_coterie()
    for number in range(100, 1_300):
        pen.join(number, "admin", issuer=number - 1 if number > 100 else BEN)
    last = max(pen.entries)
    pen.write(FOUNDER, SetSuccessor(key(last).peer_id), parents=[pen.events[-1]])
    pen.remove(last, ANNA)
    authority = resolve_authority(op for event in pen.events for op in extract_authority_ops(event))
    assert key(last).peer_id in authority.members
    assert key(ANNA).peer_id not in authority.members


def test_recovered_admin_can_remove_the_founder() -> None:
    pen = build_coterie(PAPER)
    recover(pen, DORA)
    pen.remove(FOUNDER, DORA)
    assert DORA in members(pen)
    pen.remove(DORA, FOUNDER, keep=[ANNA, BEN, CARL])
    assert members(pen) == {ANNA, BEN, CARL, DORA}


def test_recovery_key_stays_valid_after_its_creator_leaves() -> None:
    pen = build_coterie(PAPER)
    pen.write(FOUNDER, SetSuccessor(key(ANNA).peer_id))
    leave(pen, FOUNDER, [ANNA, BEN, CARL])
    recover(pen, DORA)
    pen.remove(DORA, ANNA)
    assert members(pen) == {BEN, CARL, DORA}


def test_recovery_key_is_revoked_when_its_creator_is_removed() -> None:
    pen = build_coterie()
    pen.write(BEN, RecoveryKey(key(PAPER).peer_id))
    pen.remove(ANNA, BEN)
    recover(pen, DORA, issuer=BEN)
    assert members(pen) == {FOUNDER, ANNA, CARL}


def test_later_recovery_key_outranks_only_its_creator() -> None:
    pen = build_coterie()
    pen.write(BEN, RecoveryKey(key(PAPER).peer_id))
    recover(pen, DORA, issuer=BEN)
    pen.remove(DORA, ANNA)
    pen.remove(DORA, BEN)
    assert members(pen) == {FOUNDER, ANNA, CARL, DORA}


def test_recovery_key_outranks_a_stolen_founder_key() -> None:
    assert members(build_recovery_history()) == {CARL, DORA}


def test_cycle_of_recovery_keys_terminates() -> None:
    pen = build_coterie(PAPER)
    recover(pen, DORA)
    pen.write(DORA, RecoveryKey(key(801).peer_id))
    pen.join_with(
        FOUNDER, pen.certificate(801, ("admin",), issuer=DORA), 801, parents=[pen.entries[DORA]]
    )  # the founder's second entry
    pen.remove(DORA, ANNA)
    assert members(pen) == {FOUNDER, BEN, CARL, DORA}


def test_recovery_key_is_unrevoked_if_its_creator_left_but_not_if_removed() -> None:
    for by, is_open in ((BEN, True), (ANNA, False)):
        pen = build_coterie()
        pen.write(BEN, RecoveryKey(key(PAPER).peer_id))
        leave(pen, BEN) if by == BEN else pen.remove(by, BEN)
        authority = compute_authority(pen)
        assert authority.is_unrevoked(pen.certificate(PAPER, ("admin",), issuer=BEN)) == is_open
        assert not authority.is_unrevoked(pen.certificate(PAPER + 1, ("admin",), issuer=BEN))
