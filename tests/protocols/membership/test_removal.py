"""Members are removed, and stay removed, whatever they write afterwards and however they date it."""

from coterie_protocols.clock.event import Event
from coterie_protocols.clock.ops import RecoveryKey, Remove, Role, SetSuccessor
from coterie_protocols.membership.authority import Authority, extract_authority_ops, resolve_authority
from protocols.building import Pen, claim, done, key, run_of, submit
from protocols.histories import Observer
from protocols.removal_vectors import ANNA, BEN, CARL, DORA, FOUNDER, PAPER, coterie, leave, recover, recovered


def judged(pen: Pen) -> Authority:
    """The authority after all events of a pen."""
    observer = Observer(pen.coterie)
    observer.receive_all(pen.events)
    assert observer.clock.count == len(pen.events)
    return observer.state.authority


def members(pen: Pen) -> set[int]:
    """The members that remain."""
    authority = judged(pen)
    return {number for number in pen.entries if key(number).peer_id in authority.members}


def roles(pen: Pen, number: int) -> set[Role]:
    """The present roles of a peer."""
    member = judged(pen).members.get(key(number).peer_id)
    return set() if member is None else set(member.roles)


def status(pen: Pen, run: Event) -> tuple[str, str | None]:
    """The phase and the result of the one task of a run."""
    observer = Observer(pen.coterie)
    observer.receive_all(pen.events)
    found = observer.state.run(run_of(run))
    assert found is not None
    standing = found.get_task_state("t", observer.state.authority)
    return standing.phase, standing.done.op.status if standing.done else None


def test_a_removed_member_is_none_and_others_learn_by_whom() -> None:
    pen = coterie()
    removal = pen.remove(ANNA, CARL)
    authority = judged(pen)
    assert members(pen) == {FOUNDER, ANNA, BEN}
    former = authority.former[key(CARL).peer_id]
    assert (former.by, former.event, former.reason) == (key(ANNA).peer_id, removal.cid, "why not")
    assert former.member.name == "peer 4"


def test_what_it_finished_stays_and_what_it_claimed_is_open() -> None:
    pen = coterie()
    first, second, third = (pen.write(FOUNDER, submit()) for _ in range(3))
    held = pen.write(CARL, claim(run_of(first)))
    pen.write(CARL, done(run_of(first), held))
    pen.write(CARL, claim(run_of(second)))
    late = pen.write(CARL, claim(run_of(third)))
    pen.remove(ANNA, CARL, pen.events[-2])
    pen.write(CARL, done(run_of(third), late))
    assert status(pen, first) == ("ended", "success")
    assert [status(pen, run) for run in (second, third)] == [("open", None), ("open", None)]


def test_a_task_that_may_run_once_fails_with_the_machine_that_ran_it() -> None:
    pen = coterie()
    run = pen.write(FOUNDER, submit(care="at-most-once"))
    pen.write(CARL, claim(run_of(run)))
    pen.remove(ANNA, CARL)
    observer = Observer(pen.coterie)
    observer.receive_all(pen.events)
    found, authority = observer.state.run(run_of(run)), observer.state.authority
    assert found is not None
    view = found.get_view("t", authority)
    assert (view.status, view.reason) == ("failure", "it may run once only, and the machine that ran it was removed")


def test_its_runs_from_before_count_and_later_ones_do_not() -> None:
    pen = coterie()
    before = pen.write(CARL, submit())
    pen.remove(ANNA, CARL)
    after = pen.write(CARL, submit())
    observer = Observer(pen.coterie)
    observer.receive_all(pen.events)
    assert [run.id for run in observer.state.runs] == [run_of(before)]
    assert run_of(after) != run_of(before)


def test_backdating_changes_nothing() -> None:
    """A removed admin writes over the genesis, beside its log or at its end, and removes everybody else."""
    pen = coterie()
    mine = pen.write(BEN)
    pen.remove(ANNA, BEN)
    digest = _digest(pen)
    for prev in (pen.entries[BEN], mine):
        for victim in (ANNA, CARL):
            pen.remove(BEN, victim, pen.entries[victim], parents=[pen.genesis], prev=prev)
    assert members(pen) == {FOUNDER, ANNA, CARL}
    assert _digest(pen) == digest


def _digest(pen: Pen) -> str:
    observer = Observer(pen.coterie)
    observer.receive_all(pen.events)
    return observer.state.digest()


def test_in_a_forked_log_the_branch_of_the_last_event_counts() -> None:
    pen = coterie()
    runs = [pen.write(CARL, submit(workflow=name), prev=pen.entries[CARL]) for name in ("a", "b")]
    pen.write(CARL)
    pen.remove(ANNA, CARL, pen.events[-1])
    observer = Observer(pen.coterie)
    observer.receive_all(pen.events)
    assert [run.id for run in observer.state.runs] == [run_of(runs[1])]


def test_an_older_backup_of_a_removed_member_comes_back_to_life_in_vain() -> None:
    pen = coterie()
    old = pen.write(CARL)
    pen.write(CARL, submit(workflow="new"))
    pen.remove(ANNA, CARL)
    digest = _digest(pen)
    pen.write(CARL, submit(workflow="old"), parents=[old], prev=old)
    assert _digest(pen) != digest  # the digest tells that somebody spoke of the run
    observer = Observer(pen.coterie)
    observer.receive_all(pen.events)
    assert [run.submission.op.workflow for run in observer.state.runs if run.submission] == ["new"]


def test_of_several_removals_the_strictest_counts() -> None:
    pen = coterie()
    runs = [pen.write(CARL, submit()) for _ in range(2)]
    over = [pen.events[-1]]
    pen.remove(ANNA, CARL, runs[1], parents=over)
    pen.remove(BEN, CARL, runs[0], parents=over)
    observer = Observer(pen.coterie)
    observer.receive_all(pen.events)
    assert [run.id for run in observer.state.runs] == [run_of(runs[0])]


def test_of_two_admins_that_remove_each_other_the_elder_stays() -> None:
    pen = coterie()
    over = [pen.events[-1]]
    for one, other in ((BEN, ANNA), (ANNA, BEN)):
        pen.remove(one, other, pen.entries[other], parents=over)
    assert members(pen) == {FOUNDER, ANNA, CARL}


def test_a_ring_of_removals_leaves_the_elder() -> None:
    pen = coterie()
    over = [pen.events[-1]]
    for one, other in ((ANNA, BEN), (BEN, FOUNDER), (FOUNDER, ANNA)):
        pen.remove(one, other, pen.entries[other], parents=over)
    assert members(pen) == {FOUNDER, BEN, CARL}  # Anna's word came after the last event that counts


def test_nobody_removes_an_elder_admin_and_no_worker_removes_anybody() -> None:
    pen = coterie()
    pen.remove(BEN, ANNA)
    pen.remove(ANNA, FOUNDER)
    pen.remove(CARL, BEN)
    assert members(pen) == {FOUNDER, ANNA, BEN, CARL}


def test_unused_invitations_of_a_removed_admin_are_void_and_guests_that_are_named_stay() -> None:
    pen = coterie()
    pen.join(DORA, issuer=BEN)
    pen.remove(ANNA, BEN, keep=[DORA])
    assert DORA in members(pen)
    late = 6
    pen.join(late, issuer=BEN)
    assert late not in members(pen)
    assert judged(pen).revoked_joins == {key(late).peer_id}


def test_a_latecomers_work_counts_once_it_is_removed_by_name() -> None:
    pen = coterie()
    run = pen.write(FOUNDER, submit())
    pen.join(DORA, issuer=BEN)
    pen.remove(ANNA, BEN, parents=[pen.entries[ANNA]])
    held = pen.write(DORA, claim(run_of(run)))
    pen.write(DORA, done(run_of(run), held))
    own = pen.write(DORA, submit())
    assert status(pen, run) == ("open", None)
    pen.remove(DORA, DORA)
    assert status(pen, run) == ("open", None)  # nobody speaks for itself
    pen.remove(ANNA, DORA, own)
    assert status(pen, run) == ("ended", "success")
    assert judged(pen).revoked_joins == frozenset()
    observer = Observer(pen.coterie)
    observer.receive_all(pen.events)
    assert [each.id for each in observer.state.runs] == [run_of(run)]


def test_the_admins_that_a_latecomer_was_to_be_change_nothing() -> None:
    pen = coterie()
    pen.remove(ANNA, BEN)
    pen.join(DORA, "admin", issuer=BEN)
    pen.remove(DORA, CARL)
    pen.remove(ANNA, DORA)
    assert members(pen) == {FOUNDER, ANNA, CARL}


def test_roles_hold_from_a_place_in_the_members_log_on() -> None:
    pen = coterie()
    before = pen.write(CARL, submit())
    pen.set_roles(ANNA, CARL, "work")
    after = pen.write(CARL, submit())
    assert roles(pen, CARL) == {"work"}
    observer = Observer(pen.coterie)
    observer.receive_all(pen.events)
    assert [run.id for run in observer.state.runs] == [run_of(before)]
    assert after in pen.events


def test_of_two_words_about_roles_both_hold_until_one_takes_their_place() -> None:
    pen = coterie()
    over = [pen.events[-1]]
    one = pen.set_roles(ANNA, CARL, "work", "submit", last=pen.entries[CARL], parents=over)
    other = pen.set_roles(BEN, CARL, "work", "observe", last=pen.entries[CARL], parents=over)
    assert roles(pen, CARL) == {"work"}
    pen.set_roles(BEN, CARL, "submit", after=[one, other])
    assert roles(pen, CARL) == {"submit"}


def test_an_admin_that_was_demoted_removes_nobody_and_invites_nobody() -> None:
    pen = coterie()
    pen.join(DORA, issuer=BEN)
    demoted = pen.set_roles(ANNA, BEN, "work", keep=[DORA])
    pen.remove(BEN, CARL)
    late = 6
    pen.join(late, issuer=BEN)
    assert members(pen) == {FOUNDER, ANNA, BEN, CARL, DORA}
    pen.set_roles(FOUNDER, BEN, "admin", after=[demoted])
    assert late in members(pen)  # an invitation by an admin
    pen.remove(BEN, DORA)
    assert DORA not in members(pen)


def test_only_an_elder_makes_an_admin() -> None:
    pen = coterie()
    late = pen.join_with(DORA, pen.certificate(990, ("admin",), expires_ms=20_000), 990)
    pen.set_roles(DORA, CARL, "admin", "work")
    assert late in pen.events
    assert roles(pen, CARL) == {"work"}
    pen.set_roles(ANNA, CARL, "admin")
    pen.remove(CARL, DORA)
    assert DORA not in members(pen)


def test_an_heir_comes_right_behind_the_admin_that_named_it() -> None:
    pen = coterie()
    pen.write(FOUNDER, SetSuccessor(key(BEN).peer_id))
    pen.write(FOUNDER, Remove(key(FOUNDER).peer_id, 0, None, retained_entries=pen.kept([ANNA, BEN, CARL])))
    pen.remove(ANNA, BEN)
    assert members(pen) == {ANNA, BEN, CARL}
    pen.remove(BEN, ANNA)
    assert members(pen) == {BEN, CARL}


def test_who_left_comes_back_by_no_event_of_its_own() -> None:
    pen = coterie()
    pen.write(CARL, Remove(key(CARL).peer_id, 0, None))
    pen.write(CARL, submit())
    assert members(pen) == {FOUNDER, ANNA, BEN}
    assert judged(pen).former[key(CARL).peer_id].by == key(CARL).peer_id


def test_the_last_admin_cannot_leave() -> None:
    pen = coterie()
    everybody = pen.kept([ANNA, BEN, CARL])
    over = [pen.events[-1]]
    for admin in (FOUNDER, BEN, ANNA):
        pen.write(admin, Remove(key(admin).peer_id, 0, None, retained_entries=everybody), parents=over)
    assert len(members(pen) - {CARL}) == 1
    pen = coterie()
    for admin in (FOUNDER, ANNA, BEN):
        pen.write(admin, Remove(key(admin).peer_id, 0, None, retained_entries=everybody))
    assert members(pen) == {BEN, CARL}  # who was the last one to leave


def test_a_removal_that_names_somebody_elses_event_is_void() -> None:
    pen = coterie()
    theirs = pen.write(BEN)
    op = Remove(key(CARL).peer_id, theirs.header.seq, theirs.cid)
    pen.write(ANNA, op, parents=[theirs])
    pen.write(ANNA, Remove(key(CARL).peer_id, 1, pen.entries[CARL].cid), parents=[theirs])  # not among its parents
    assert CARL in members(pen)


def test_a_coterie_of_the_first_release_removes_nobody_before_it_has_rules() -> None:
    pen = Pen(rules=False)
    pen.join(CARL)
    pen.remove(FOUNDER, CARL)
    assert CARL in members(pen)


def test_an_heir_at_the_end_of_a_long_chain_of_invitations() -> None:
    pen = coterie()
    for number in range(100, 1_300):
        pen.join(number, "admin", issuer=number - 1 if number > 100 else BEN)
    last = max(pen.entries)
    pen.write(FOUNDER, SetSuccessor(key(last).peer_id), parents=[pen.events[-1]])
    pen.remove(last, ANNA)
    authority = resolve_authority(op for event in pen.events for op in extract_authority_ops(event))
    assert key(last).peer_id in authority.members
    assert key(ANNA).peer_id not in authority.members


def test_who_comes_by_the_recovery_key_removes_the_founder() -> None:
    pen = coterie(PAPER)
    recover(pen, DORA)
    pen.remove(FOUNDER, DORA)
    assert DORA in members(pen)
    pen.remove(DORA, FOUNDER, keep=[ANNA, BEN, CARL])
    assert members(pen) == {ANNA, BEN, CARL, DORA}


def test_a_recovery_key_outlasts_its_maker() -> None:
    pen = coterie(PAPER)
    pen.write(FOUNDER, SetSuccessor(key(ANNA).peer_id))
    leave(pen, FOUNDER, [ANNA, BEN, CARL])
    recover(pen, DORA)
    pen.remove(DORA, ANNA)
    assert members(pen) == {BEN, CARL, DORA}


def test_a_recovery_key_ends_with_the_removal_of_its_maker() -> None:
    pen = coterie()
    pen.write(BEN, RecoveryKey(key(PAPER).peer_id))
    pen.remove(ANNA, BEN)
    recover(pen, DORA, issuer=BEN)
    assert members(pen) == {FOUNDER, ANNA, CARL}


def test_a_later_recovery_key_gives_a_place_before_its_maker_alone() -> None:
    pen = coterie()
    pen.write(BEN, RecoveryKey(key(PAPER).peer_id))
    recover(pen, DORA, issuer=BEN)
    pen.remove(DORA, ANNA)
    pen.remove(DORA, BEN)
    assert members(pen) == {FOUNDER, ANNA, CARL, DORA}


def test_a_thief_of_the_founders_key_comes_after_the_paper() -> None:
    assert members(recovered()) == {CARL, DORA}


def test_keys_by_which_two_came_in_a_ring_end_the_pass() -> None:
    pen = coterie(PAPER)
    recover(pen, DORA)
    pen.write(DORA, RecoveryKey(key(801).peer_id))
    pen.join_with(
        FOUNDER, pen.certificate(801, ("admin",), issuer=DORA), 801, parents=[pen.entries[DORA]]
    )  # its second first event
    pen.remove(DORA, ANNA)
    assert members(pen) == {FOUNDER, BEN, CARL, DORA}


def test_who_comes_by_a_recovery_key_is_let_in_though_its_maker_left() -> None:
    for by, is_open in ((BEN, True), (ANNA, False)):
        pen = coterie()
        pen.write(BEN, RecoveryKey(key(PAPER).peer_id))
        leave(pen, BEN) if by == BEN else pen.remove(by, BEN)
        authority = judged(pen)
        assert authority.is_unrevoked(pen.certificate(PAPER, ("admin",), issuer=BEN)) == is_open
        assert not authority.is_unrevoked(pen.certificate(PAPER + 1, ("admin",), issuer=BEN))
