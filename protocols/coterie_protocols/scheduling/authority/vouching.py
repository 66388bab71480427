"""Decides whether a member's word about a person counts. Only admins and members with the role `vouch` can give it."""

from typing import TYPE_CHECKING

from coterie_protocols.errors import NotAllowed

if TYPE_CHECKING:  # standalone runs must not have to import the clock
    from coterie_protocols.clock.event import Header
    from coterie_protocols.clock.ops import Cancel, Done, Submit
    from coterie_protocols.clock.people import Person
    from coterie_protocols.membership.authority import Authority
    from coterie_protocols.names import PeerId


def may_vouch(peer: "PeerId", authority: "Authority") -> bool:
    """Return whether a member's current roles let it act on behalf of people."""
    return authority.has_role(peer, "admin") or authority.has_role(peer, "vouch")


def get_vouched_person(header: "Header", op: "Submit | Cancel | Done", authority: "Authority") -> "Person | None":
    """Return the person in an op, if its author could vouch for people at that position in its log."""
    is_vouched = op.person is not None and (authority.had_role(header, "admin") or authority.had_role(header, "vouch"))
    return op.person if is_vouched else None


def require_voucher(me: "PeerId", authority: "Authority") -> None:
    """Raise NotAllowed unless this peer may act on behalf of people. The error is fit for them to read."""
    if not may_vouch(me, authority):
        raise NotAllowed(
            "this machine may not act on behalf of people", "an admin can run `coterie peer role NAME --add vouch`"
        )
