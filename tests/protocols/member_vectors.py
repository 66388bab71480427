"""Small histories and the resulting membership, with and without `rules`."""

from collections.abc import Iterator

from coterie_protocols.clock.event import Event
from coterie_protocols.clock.ops import Rules
from coterie_protocols.membership.authority import build_rules_op, extract_authority_ops, resolve_authority
from protocols.builders import EventBuilder, key

INVITE = 900


def build_member_vectors() -> dict[str, object]:
    """Build the vectors for SPEC.md section 6."""
    return {
        "about": "SPEC.md section 6; `rules` is the least `lamport` of those that count",
        "histories": [_vector(about, pen) for about, pen in generate_histories()],
    }


def _vector(about: str, pen: EventBuilder) -> dict[str, object]:
    authority = resolve_authority(op for event in pen.events for op in extract_authority_ops(event))
    return {
        "about": about,
        "coterie": pen.coterie,
        "events": [event.data.hex() for event in pen.events],
        "members": {peer: sorted(member.roles) for peer, member in authority.members.items()},
        "rules": authority.rules_from,
    }


def generate_histories() -> Iterator[tuple[str, EventBuilder]]:
    """Yield (description, history) pairs."""
    yield from _who_writes_rules()

    pen = EventBuilder(rules=False, version=1)
    reuse(pen)
    yield "without rules the first of three has the place", pen

    pen = EventBuilder(version=1)
    reuse(pen)
    yield "with rules all three stay that used an invitation for one", pen

    yield from _generate_legacy_coteries()

    pen = EventBuilder(version=1)
    pen.join(2, "observe")
    pen.join_with(2, pen.certificate(INVITE, ("admin",)), INVITE, parents=[pen.write(1), pen.genesis])
    pen.join(3, issuer=2)
    yield "who entered twice has the roles of both entries", pen


def _who_writes_rules() -> Iterator[tuple[str, EventBuilder]]:
    yield "a new coterie has rules from its genesis on", EventBuilder(version=1)

    pen = EventBuilder(rules=False, version=1)
    pen.join(2, "admin")
    pen.join(3)
    pen.write(3, Rules())
    yield "rules by who is no admin count for nothing", pen

    pen.write(2, Rules())
    pen.write(1, Rules(), parents=[pen.genesis], prev=pen.genesis)
    assert pen.last[key(1).peer_id].header.lamport < pen.events[-2].header.lamport
    yield "of several rules the least Lamport time counts", pen


def _generate_legacy_coteries() -> Iterator[tuple[str, EventBuilder]]:
    pen = EventBuilder(rules=False, version=1)
    guests = reuse(pen)
    pen.write(1, build_rules_op([op for event in pen.events for op in extract_authority_ops(event)]))
    yield "who was left out when the rules came stays out", pen

    pen.join_with(6, pen.certificate(INVITE, ("admin",)), INVITE)
    yield "who came later stays, wherever its place in the order", pen

    pen = EventBuilder(rules=False, version=1)
    guests = reuse(pen)
    pen.write(1, Rules(invalidated_entries=tuple(event.cid for event in guests)))
    yield "rules cannot take the place of the first", pen

    pen = EventBuilder(version=1)
    guests = reuse(pen)
    pen.write(1, Rules(invalidated_entries=tuple(event.cid for event in guests)))
    yield "a coterie that was founded with rules leaves nobody out", pen


def reuse(pen: EventBuilder) -> list[Event]:
    """Join three peers with a single-use admin invitation, and let the second invite a fourth."""
    certificate = pen.certificate(INVITE, ("admin",))
    guests = [pen.join_with(number, certificate, INVITE) for number in (2, 3, 4)]
    pen.join(5, issuer=3)
    return guests
