"""The short histories that four members can write on one side of a partition: invitations, removals, roles, claims."""

from collections.abc import Callable, Iterator, Sequence
from copy import copy
from functools import cache

from coterie_protocols.clock.event import Event
from coterie_protocols.clock.ops import MS_MAX, Claim, Remove, SetRoles, SetSuccessor
from protocols.builders import EventBuilder, claim, done, key, run_of, submit

FOUNDER, ANNA, BEN, CARL = 1, 2, 3, 4
BY_ANNA, BY_BEN = 5, 6
SECOND, BY_CARL = 7, 8
BEFORE = 5
"""The number of events that both sides know."""
Move = Callable[[EventBuilder], Event | None]


def _last(pen: EventBuilder, member: int) -> Event | None:
    """Return a member's last event on this side."""
    return pen.last.get(key(member).peer_id)


def _remove(by: int, member: int) -> Move:
    def move(pen: EventBuilder) -> Event | None:
        if _last(pen, by) is None or _last(pen, member) is None:
            return None
        guests = [guest for guest, admin in ((BY_ANNA, ANNA), (BY_BEN, BEN)) if admin == member and _last(pen, guest)]
        return pen.remove(by, member, keep=guests, parents=pen.heads()[:6])

    return move


def _demote(by: int, member: int) -> Move:
    return lambda pen: pen.set_roles(by, member, "work", parents=pen.heads()[:6])


def join(joiner: int, issuer: int) -> Move:
    def move(pen: EventBuilder) -> Event | None:
        if joiner in pen.entries or issuer not in pen.entries:
            return None
        return pen.join(joiner, "admin", "work", issuer=issuer)

    return move


def promote(pen: EventBuilder) -> Event:
    """Have Anna promote Carl to admin, which allows him to join with a second key."""
    last = pen.last[key(CARL).peer_id]
    certificate = pen.certificate(CARL, ("admin",), issuer=ANNA, expires_ms=MS_MAX)
    op = SetRoles(key(CARL).peer_id, ("admin", "work"), last.header.seq, last.cid, certificate=certificate)
    return pen.write(ANNA, op, parents=[last, *pen.heads()[:6]])


def enter_second(pen: EventBuilder) -> Event | None:
    promotions = [op for event in pen.events for op in event.ops if isinstance(op, SetRoles) and op.certificate]
    if not promotions or SECOND in pen.entries:
        return None
    return pen.join_with(SECOND, promotions[0].certificate, CARL, parents=[pen.entries[ANNA]])


def _write(by: int, *ops: Remove | SetSuccessor) -> Move:
    return lambda pen: pen.write(by, *ops)


def _claim(by: int) -> Move:
    return lambda pen: pen.write(by, claim(run_of(pen.events[BEFORE - 1]))) if _last(pen, by) else None


def _finish(pen: EventBuilder) -> Event | None:
    """Complete the task as the author of the latest claim."""
    claims = [event for event in pen.events if event.ops and isinstance(event.ops[0], Claim)]
    if not claims:
        return None
    by = next(number for number in pen.entries if key(number).peer_id == claims[-1].header.author)
    return pen.write(by, done(run_of(pen.events[BEFORE - 1]), claims[-1]))


REMOVE_ANNA: Move = _remove(FOUNDER, ANNA)
MOVES: tuple[Move, ...] = (
    _remove(ANNA, BEN),
    _remove(BEN, ANNA),
    REMOVE_ANNA,
    _remove(BEN, CARL),
    _demote(ANNA, BEN),
    join(BY_ANNA, ANNA),
    join(BY_BEN, BEN),
    _remove(BY_BEN, CARL),
    _write(FOUNDER, SetSuccessor(key(BEN).peer_id), Remove(key(FOUNDER).peer_id, 0, None)),
    _claim(CARL),
    _claim(BY_ANNA),
    _finish,
    promote,
    enter_second,
    join(BY_CARL, SECOND),
)


@cache
def before() -> EventBuilder:
    """Write the shared prefix: three members invited by the founder, two of them admins, and one task."""
    pen = EventBuilder()
    for at, (number, role) in enumerate(((ANNA, "admin"), (BEN, "admin"), (CARL, "work"))):
        pen.join_with(number, pen.certificate(900 + at, (role, "work"), expires_ms=10_000 + at), 900 + at)  # type: ignore[arg-type]
    pen.write(FOUNDER, submit())
    return pen


def after(pen: EventBuilder, move: Move) -> EventBuilder | None:
    """Return a copy of the side with the move applied, or None if the move is not possible."""
    longer = copy_builder(pen)
    return longer if move(longer) else None


def copy_builder(pen: EventBuilder) -> EventBuilder:
    """Return an independent copy of the builder."""
    other = copy(pen)
    other.events, other.last, other.entries = list(pen.events), dict(pen.last), dict(pen.entries)
    return other


def sides(length: int) -> Iterator[EventBuilder]:
    """Yield every history that one side can write in `length` moves."""
    if length == 0:
        yield before()
    for pen in get_cached_sides(length - 1) if length else ():
        yield from (longer for move in MOVES if (longer := after(pen, move)))


@cache
def get_cached_sides(length: int) -> Sequence[EventBuilder]:
    """Return the cached result of `sides(length)`."""
    return tuple(sides(length))
