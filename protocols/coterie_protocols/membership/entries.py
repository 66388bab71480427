"""Evaluation of entries: who joined the coterie and with which invitation, ignoring removals.

Entries are ordered by (Lamport time, CID), never by wall-clock time. If a `rules` op is effective, every peer invited
by an admin becomes a member: the use of an invitation is checked at admission, and an entry that arrives later never
displaces a member. In older coteries, a certificate with n `uses` admits the first n peers in this order, identically
on every peer.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

from coterie_protocols.clock.event import Event, Header
from coterie_protocols.clock.ops import ROLES, AdminOp, Genesis, Join, RecoveryKey, Role, Rules, SetSuccessor
from coterie_protocols.encoding import Cid
from coterie_protocols.identity import PeerId
from coterie_protocols.privileges import Privilege, parse_privilege_labels


@dataclass(frozen=True, slots=True)
class Member:
    """A peer that was admitted to the coterie.

    `entry` is the CID of its genesis or join event. `invite` is its invitation key, issued for `uses` peers.
    """

    peer: PeerId
    entry: Cid
    name: str
    roles: frozenset[Role]
    labels: tuple[str, ...]
    slots: int
    invite: PeerId | None = None
    uses: int = 0
    version: int = 1
    """The protocol version with which the peer joined."""
    is_invited_server: bool = False
    is_temporary: bool = False
    privileges: frozenset[Privilege] = frozenset()
    """What the invitation of a temporary member grants."""


Members = dict[PeerId, Member]
FOUNDER_ROLES: Final[frozenset[Role]] = frozenset(("admin", "submit", "work", "observe"))
assert FOUNDER_ROLES == ROLES

Entry = tuple[Header, Genesis | Join]
AuthorityOp = tuple[Header, Genesis | Join | Rules | AdminOp | RecoveryKey]


@dataclass(frozen=True, slots=True)
class Admissions:
    """All peers that were ever admitted. `entries` has the valid entries of each author, in order."""

    members: Members = field(default_factory=Members)
    entries: dict[PeerId, list[Entry]] = field(default_factory=dict[PeerId, list[Entry]])


_AUTHORITY_OP_TYPES = Genesis | Join | Rules | SetSuccessor | RecoveryKey | AdminOp


def extract_authority_ops(event: Event) -> tuple[AuthorityOp, ...]:
    """Return the ops of `event` that affect authority. A `genesis` or `join` must be the first op of an entry."""
    if not any(isinstance(op, _AUTHORITY_OP_TYPES) for op in event.ops):
        return ()
    entry_ops = event.ops[:1] if event.header.prev is None else ()
    ops = [
        *(op for op in entry_ops if isinstance(op, Genesis | Join)),
        *(op for op in event.ops if isinstance(op, Rules | SetSuccessor | RecoveryKey)),
        *(
            op
            for op in event.ops
            if isinstance(op, AdminOp) and not isinstance(op, SetSuccessor) and _has_last_as_parent(event, op)
        ),
    ]
    return tuple((event.header, op) for op in ops)


def _has_last_as_parent(event: Event, op: AdminOp) -> bool:
    """Return whether the op's `last`, if required, is a parent of the event.

    This ensures that a peer that has the op also has the event that `last` refers to.
    """
    targets_author = op.member == event.header.author
    return isinstance(op, SetSuccessor) or targets_author or op.last is None or op.last in event.header.parents


def build_rules_op(ops: Sequence[AuthorityOp]) -> Rules:
    """Return the `rules` op for a coterie that has none yet. Peers that are currently excluded stay excluded."""
    members = resolve_legacy_members(sort_authority_ops(ops))
    admitted = {member.entry for member in members.values()}
    return Rules(
        invalidated_entries=tuple(
            header.cid for header, op in ops if isinstance(op, Join) and header.cid not in admitted
        )
    )


def sort_authority_ops(ops: Iterable[AuthorityOp]) -> list[AuthorityOp]:
    """Sort ops by (Lamport time, CID), with the genesis first: after a checkpoint, any event can claim time 1."""
    return sorted(ops, key=lambda item: (item[0].lamport, item[0].coterie is not None, item[0].cid))


def find_effective_rules(ordered: Sequence[AuthorityOp]) -> list[tuple[Header, Rules]]:
    """Return the `rules` ops of authors that joined as admins. Later role changes never invalidate these ops."""
    admins = {header.author for header, op in ordered if isinstance(op, Genesis | Join) and grants_admin(op)}
    return [(header, op) for header, op in ordered if isinstance(op, Rules) and header.author in admins]


def grants_admin(op: Genesis | Join) -> bool:
    """Return whether the op admits its author as an admin."""
    return isinstance(op, Genesis) or "admin" in op.certificate.roles


def resolve_legacy_members(ordered: Iterable[AuthorityOp]) -> Members:
    """Return the members of a coterie that has no `rules` op."""
    members: Members = {}
    uses: dict[PeerId, int] = {}
    for header, op in ordered:
        if header.author in members:
            continue
        match op:
            case Genesis():
                members[header.author] = _member_from_genesis(header, op)
            case Join(certificate=certificate):
                used = uses.get(certificate.invite, 0)
                if _is_admin(members, certificate.issuer) and used < certificate.uses:
                    uses[certificate.invite] = used + 1
                    members[header.author] = _member_from_join(header, op)
            case _:
                pass
    return members


def resolve_admissions(ordered: Sequence[AuthorityOp], rules: Sequence[tuple[Header, Rules]]) -> Admissions:
    """Return the peers admitted to a coterie that has a `rules` op.

    A peer with several entries gets the roles of all of them.
    """
    invalidated, admissions = _find_invalidated_entries(ordered, rules), Admissions()
    members = admissions.members
    for header, op in ordered:
        match op:
            case Genesis():
                members[header.author] = _member_from_genesis(header, op)
            case Join() if header.cid not in invalidated and _is_admin(members, op.certificate.issuer):
                member, existing = _member_from_join(header, op), members.get(header.author)
                members[header.author] = replace(existing, roles=existing.roles | member.roles) if existing else member
            case _:
                continue
        admissions.entries.setdefault(header.author, []).append((header, op))
    return admissions


def _find_invalidated_entries(ordered: Iterable[AuthorityOp], rules: Sequence[tuple[Header, Rules]]) -> frozenset[Cid]:
    """Return the entries that stay excluded because their invitation was used up before the `rules` op.

    Any other entry that the op lists is ignored; otherwise the op could remove members. No entry is invalidated in a
    coterie whose genesis contains a `rules` op.
    """
    listed = set[Cid]() if rules[0][0].coterie is None else {cid for _, op in rules for cid in op.invalidated_entries}
    if not listed:
        return frozenset()
    invalidated = set[Cid]()
    authors_by_invite: dict[PeerId, set[PeerId]] = {}
    for header, op in ordered:
        if isinstance(op, Join):
            earlier_authors = authors_by_invite.setdefault(op.certificate.invite, set())
            if header.cid in listed and len(earlier_authors - {header.author}) >= op.certificate.uses:
                invalidated.add(header.cid)
            earlier_authors.add(header.author)
    return frozenset(invalidated)


def _is_admin(members: Mapping[PeerId, Member], peer: PeerId) -> bool:
    return peer in members and "admin" in members[peer].roles


def _member_from_genesis(header: Header, op: Genesis) -> Member:
    return Member(header.author, header.cid, op.name, FOUNDER_ROLES, (), 0, version=op.version)


def _member_from_join(header: Header, op: Join) -> Member:
    certificate = op.certificate
    labels = tuple(dict.fromkeys((*certificate.offered_labels, *op.labels)))
    roles = frozenset(certificate.roles)
    return Member(
        header.author,
        header.cid,
        op.name,
        roles,
        labels,
        op.slots,
        certificate.invite,
        certificate.uses,
        op.version,
        certificate.is_for_server,
        certificate.is_temporary,
        parse_privilege_labels(certificate.labels),
    )
