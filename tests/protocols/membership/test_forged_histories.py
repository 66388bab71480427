"""Tests that second entries and false Lamport times give no authority, and crash no replica."""

from itertools import count
from random import Random

from coterie_protocols.clock.event import Event, create_signed_event
from coterie_protocols.clock.ops import Checkpoint, Op, RecoveryKey
from protocols.builders import EventBuilder, cancel, key, run_of, submit
from protocols.histories import Observer
from protocols.removal_vectors import ANNA, BEN, CARL, DORA, FOUNDER, PAPER, THIEF, build_coterie, leave, recover

THIEFS_PAPER = PAPER + THIEF


def observe(pen: EventBuilder, chance: Random | None = None) -> Observer:
    observer = Observer(pen.coterie)
    observer.receive_all(pen.events, chance)
    assert observer.clock.count == len(pen.events)
    return observer


def write_before_genesis(pen: EventBuilder, author: int, op: Op) -> None:
    """Write a checkpoint, after which Lamport times are not checked exactly, and an event that sorts first."""
    checkpoint = pen.write(FOUNDER, Checkpoint({}, 1, 0, bytes(32)))
    prev = pen.last[key(author).peer_id]

    def build(time_ms: int) -> Event:
        return create_signed_event(
            key(author),
            coterie=pen.coterie,
            seq=prev.header.seq + 1,
            prev=prev.cid,
            parents=(checkpoint.cid,),
            lamport=1,
            time_ms=time_ms,
            ops=(op,),
        )

    pen.events.append(next(event for event in map(build, count()) if event.cid < pen.coterie))


def assert_recovery_key_wins(pen: EventBuilder) -> None:
    recover(pen, DORA)
    pen.remove(THIEF, DORA)
    pen.remove(DORA, THIEF)
    members = observe(pen).state.members
    assert (key(DORA).peer_id in members, key(THIEF).peer_id in members) == (True, False)


def test_a_revoked_invitation_adds_no_role_to_a_member() -> None:
    pen = build_coterie()
    pen.remove(FOUNDER, BEN)
    pen.join(CARL, "admin", issuer=BEN)
    event = pen.write(CARL)
    for seed in range(3):
        authority = observe(pen, Random(seed)).state.authority
        assert authority.members[key(CARL).peer_id].roles == {"submit", "work"}
        assert (authority.had_role(event.header, "admin"), authority.had_role(event.header, "work")) == (False, True)


def test_a_second_entry_of_the_founder_does_not_revoke_the_recovery_key() -> None:
    pen = build_coterie(PAPER)
    pen.join(THIEF, "admin")
    pen.join(FOUNDER, "admin")
    pen.entries[FOUNDER] = pen.genesis
    leave(pen, FOUNDER, [THIEF])
    assert_recovery_key_wins(pen)


def test_no_recovery_key_precedes_that_of_the_genesis() -> None:
    pen = build_coterie(PAPER)
    write_before_genesis(pen, FOUNDER, RecoveryKey(key(THIEFS_PAPER).peer_id))
    recover(pen, THIEF, THIEFS_PAPER)
    assert_recovery_key_wins(pen)


def test_the_first_recovery_key_is_admitted_after_a_later_one_removed_the_founder() -> None:
    pen = build_coterie(PAPER)
    pen.write(FOUNDER, RecoveryKey(key(THIEFS_PAPER).peer_id))
    recover(pen, THIEF, THIEFS_PAPER)
    pen.remove(THIEF, FOUNDER, keep=[ANNA, BEN, CARL, THIEF])
    authority = observe(pen).state.authority
    assert authority.is_unrevoked(pen.certificate(PAPER, ("admin",)))
    assert not authority.is_unrevoked(pen.certificate(THIEFS_PAPER, ("admin",)))
    assert_recovery_key_wins(pen)


def test_a_false_lamport_time_does_not_select_the_first_rules() -> None:
    pen = build_coterie()
    run = run_of(pen.write(ANNA, submit()))
    write_before_genesis(pen, CARL, cancel(run))
    state = observe(pen).state
    assert [item.get_status(state.authority) for item in state.runs] == ["queued"]


def test_a_second_entry_after_pruning_keeps_the_roles_of_retained_events() -> None:
    pen = build_coterie()
    retained, pruned, last = (pen.write(CARL) for _ in range(3))
    pen.set_roles(ANNA, CARL, "observe")
    observer = observe(pen)
    observer.state.prune(Checkpoint({key(CARL).peer_id: last.header.seq}, last.header.lamport, 0, bytes(32)))
    del observer.stored[pruned.cid]
    observer.clock.record_pruning(observer.clock.count - 1, [pruned])
    entry = pen.join(CARL, "work")
    assert observer.receive(entry)
    assert [observer.state.authority.had_role(event.header, "work") for event in (retained, entry)] == [True, False]
