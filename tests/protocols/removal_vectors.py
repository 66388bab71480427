"""Small histories with removals and role changes, and their results."""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import get_args

from coterie_protocols.clock.event import Event
from coterie_protocols.clock.ops import MS_MAX, Certificate, RecoveryKey, Remove, Role, SetRoles, SetSuccessor
from coterie_protocols.sync.messages import VERSION
from protocols.builders import EventBuilder, claim, done, key, run_of, submit
from protocols.histories import Observer

FOUNDER, ANNA, BEN, CARL, DORA = 1, 2, 3, 4, 5
PAPER, THIEF, SECOND = 800, 7, 20


def build_removal_vectors() -> dict[str, object]:
    """Build the vectors for SPEC.md section 6."""
    return {
        "about": "SPEC.md section 6: the members and their roles now, and by event those that its author had then",
        "histories": [_vector(about, pen) for about, pen in generate_histories()],
    }


def _vector(about: str, pen: EventBuilder) -> dict[str, object]:
    observer = Observer(pen.coterie)
    observer.receive_all(pen.events)
    state = observer.state
    return {
        "about": about,
        "coterie": pen.coterie,
        "events": [event.data.hex() for event in pen.events],
        "members": {peer: sorted(member.roles) for peer, member in state.members.items()},
        "roles": [
            [role for role in sorted(get_args(Role)) if state.authority.had_role(event.header, role)]
            for event in pen.events
        ],
        "digest": state.digest(),
    }


def build_coterie(recovery: int | None = None, version: int = VERSION) -> EventBuilder:
    """Build a coterie in which the founder invited the admins Anna and Ben, in that order, and the worker Carl."""
    pen = EventBuilder(recovery=recovery, version=version)
    invited: tuple[tuple[int, Role], ...] = ((ANNA, "admin"), (BEN, "admin"), (CARL, "work"))
    for at, (number, role) in enumerate(invited):
        invite = 900 + number
        pen.join_with(number, pen.certificate(invite, (role, "submit"), expires_ms=10_000 + at), invite)
    return pen


def leave(pen: EventBuilder, member: int, keep: Sequence[int] = (), parents: Sequence[Event] | None = None) -> Event:
    """Write a member's voluntary removal."""
    return pen.write(
        member, Remove(key(member).peer_id, 0, None, retained_entries=pen.get_entry_prefixes(keep)), parents=parents
    )


def generate_histories() -> Iterator[tuple[str, EventBuilder]]:
    """Yield (description, history) pairs."""
    yield "what was finished stays, what was claimed is open, and what came later is void", build_work_history()

    pen = build_coterie(version=1)
    for prev in (pen.entries[BEN], pen.write(BEN)):
        if prev is pen.entries[BEN]:
            pen.remove(ANNA, BEN)
        pen.remove(BEN, CARL, parents=[pen.genesis], prev=prev)
    yield "who was removed removes nobody, however it dates that", pen

    pen = build_coterie(version=1)
    runs = [pen.write(CARL, submit(workflow=name), prev=pen.entries[CARL]) for name in ("a", "b")]
    pen.write(CARL)
    pen.remove(ANNA, CARL, pen.events[-1])
    assert runs[1].header.seq == runs[0].header.seq
    yield "in a forked log the branch counts that the removal names", pen

    pen = build_coterie(version=1)
    old = pen.write(BEN)
    pen.write(BEN, submit(workflow="new"))
    pen.remove(ANNA, BEN)
    pen.write(BEN, submit(workflow="old"), parents=[old], prev=old)
    pen.remove(BEN, CARL, pen.entries[CARL], parents=[old], prev=old)
    yield "a removed machine comes back from a backup that is older than its removal", pen

    pen = build_coterie(version=1)
    parents = [pen.events[-1]]
    for one, other in ((ANNA, BEN), (BEN, FOUNDER), (FOUNDER, ANNA), (BEN, ANNA)):
        pen.remove(one, other, pen.entries[other], parents=parents)
    yield "admins remove each other in a ring", pen

    yield "invitations end with their issuer", build_invitation_history()

    pen = build_coterie(version=1)
    parents = [pen.events[-1]]
    both = [pen.set_roles(ANNA, CARL, "work", "submit", parents=parents)]
    both.append(pen.set_roles(BEN, CARL, "work", "observe", last=pen.entries[CARL], parents=parents))
    pen.write(CARL)
    pen.set_roles(BEN, CARL, "submit", after=both)
    pen.set_roles(CARL, CARL, "admin")
    yield "of two words about roles both hold, until a third takes their place", pen

    pen = build_coterie(version=1)
    demoted = pen.set_roles(ANNA, BEN, "work")
    pen.remove(BEN, CARL)
    pen.set_roles(FOUNDER, BEN, "admin", after=[demoted])
    pen.set_roles(FOUNDER, CARL, "admin")
    pen.set_roles(BEN, CARL, "work")
    yield "an admin may lose that, and get it back; a worker may become one by an elder's word", pen

    yield "a member that becomes an admin invites by a second key, which is none by itself", build_promotion_history()
    yield "an ordinary invitation in a role op makes no secondary key", build_false_promotion_history()
    yield "a key with an ordinary entry is no secondary key", build_mixed_entry_history()
    yield "the invitees of a secondary key whose owner has no rank are no members", build_unranked_history()

    pen = build_coterie(version=1)
    pen.write(FOUNDER, SetSuccessor(key(BEN).peer_id))
    leave(pen, FOUNDER, [ANNA, BEN, CARL])
    pen.remove(ANNA, BEN)
    pen.remove(BEN, ANNA)
    yield "an heir comes right behind the admin that named it", pen

    pen = build_coterie(version=1)
    parents = [pen.events[-1]]
    for admin in (FOUNDER, BEN, ANNA):
        leave(pen, admin, [ANNA, BEN, CARL], parents)
    yield "somebody remains", pen

    yield (
        "who comes by the founder's recovery key comes before the founder, and before a thief of its key",
        build_recovery_history(),
    )


def recover(pen: EventBuilder, joiner: int, paper: int = PAPER, issuer: int = FOUNDER) -> Event:
    """Join a machine with a recovery key."""
    return pen.join_with(
        joiner, pen.certificate(paper, ("admin", "work"), issuer=issuer), paper, parents=[pen.entries[issuer]]
    )


def build_recovery_history() -> EventBuilder:
    """Build a history in which a thief adds a recovery key with the founder's key, and Dora then uses the original."""
    pen = build_coterie(PAPER, version=1)
    pen.write(FOUNDER, RecoveryKey(key(THIEF + 800).peer_id))
    recover(pen, THIEF, THIEF + 800)
    pen.remove(THIEF, ANNA, keep=[])
    leave(pen, FOUNDER, [ANNA, BEN, CARL, THIEF])
    recover(pen, DORA)
    pen.remove(THIEF, DORA)
    pen.remove(DORA, THIEF)
    pen.remove(DORA, BEN)
    pen.remove(BEN, DORA)
    return pen


def build_promotion_history() -> EventBuilder:
    """Build a history in which Anna promotes Carl, and Ben tries to promote Dora, who outranks him."""
    pen = build_coterie(version=1)
    pen.join_with(DORA, pen.certificate(930, ("work",), expires_ms=9_000), 930)
    for admin, member in ((ANNA, CARL), (BEN, DORA)):
        promote(pen, admin, member)
        pen.join(30 + member, issuer=SECOND + member)
    pen.write(SECOND + CARL, submit())
    pen.remove(ANNA, CARL, keep=[30 + CARL])
    pen.join(40, issuer=SECOND + CARL)
    return pen


def promote(pen: EventBuilder, admin: int, member: int) -> Certificate:
    """Write a promotion and the entry of the secondary key, and return its certificate. `member` may not exist."""
    last, paper = pen.entries.get(member), pen.certificate(member, ("admin",), issuer=admin, expires_ms=MS_MAX)
    position = (last.header.seq, last.cid) if last else (0, None)
    op = SetRoles(key(member).peer_id, ("admin",), *position, certificate=paper)
    pen.write(admin, op, parents=[last, *pen.heads()[:7]] if last else None)
    pen.join_with(SECOND + member, paper, member, parents=[pen.entries[admin]])
    return paper


def build_false_promotion_history() -> EventBuilder:
    """Build a history in which the worker Carl puts Anna's invitation and Ben's signature into `role` ops."""
    pen = build_coterie(version=1)
    of_anna, of_ben = (pen.entries[member].ops[0].certificate for member in (ANNA, BEN))
    for paper in (of_anna, replace(of_ben, invite=key(CARL).peer_id, roles=("admin",), expires_ms=MS_MAX)):
        pen.write(CARL, SetRoles(paper.invite, ("admin",), 0, None, certificate=paper))
    return pen


def build_mixed_entry_history() -> EventBuilder:
    """Build a history in which the founder and the demoted Carl join with the certificate of Carl's secondary key."""
    pen = build_coterie(version=1)
    paper = promote(pen, ANNA, CARL)
    pen.set_roles(ANNA, CARL, "work", after=[pen.last[key(ANNA).peer_id]])
    for member in (CARL, FOUNDER):
        pen.join_with(member, paper, CARL, parents=[pen.entries[ANNA]])
    return pen


def build_unranked_history() -> EventBuilder:
    """Build a history in which Ben promotes a non-member, whose secondary key invites Dora, who invites Anna again."""
    pen = build_coterie(version=1)
    promote(pen, BEN, THIEF)
    pen.join(DORA, "admin", issuer=SECOND + THIEF)
    pen.remove(FOUNDER, BEN)
    pen.join(ANNA, "admin", issuer=DORA)
    return pen


def build_work_history() -> EventBuilder:
    """Build a history in which Carl has a result, a claim, and a result written after his removal."""
    pen = build_coterie(version=1)
    runs = [pen.write(FOUNDER, submit()) for _ in range(3)]
    once = pen.write(FOUNDER, submit(care="at-most-once"))
    pen.write(CARL, claim(run_of(once)))
    pen.write(CARL, done(run_of(runs[0]), pen.write(CARL, claim(run_of(runs[0])))))
    claim_event = pen.write(CARL, claim(run_of(runs[1])))
    late = pen.write(CARL, claim(run_of(runs[2])))
    pen.remove(ANNA, CARL, claim_event)
    pen.write(CARL, done(run_of(runs[2]), late))
    return pen


def build_invitation_history() -> EventBuilder:
    """Build a history in which Ben's invitee Dora is retained and later invitees are not."""
    pen = build_coterie(version=1)
    run = pen.write(FOUNDER, submit())
    pen.join(DORA, issuer=BEN)
    pen.remove(ANNA, BEN, keep=[DORA])
    pen.join(6, "admin", "work", issuer=BEN)
    pen.join(7, issuer=6)
    finished = pen.write(6, done(run_of(run), pen.write(6, claim(run_of(run)))))
    pen.write(6, submit())
    pen.remove(6, CARL)
    pen.remove(ANNA, 6, finished)
    return pen
