"""Resolution of membership and of current and past roles, using only entries, `rules` ops and admin ops.

Authority is resolved before any other op is evaluated. It is recomputed from scratch whenever one of these ops arrives,
never updated incrementally.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from typing import Final

from coterie_protocols.clock.event import Header
from coterie_protocols.clock.ops import Act, Certificate, RecoveryKey, Remove, Role
from coterie_protocols.encoding import Cid
from coterie_protocols.identity import PeerId
from coterie_protocols.membership.admins import Standings, standings
from coterie_protocols.membership.entries import (
    AuthorityOp,
    Entered,
    all_invited,
    counting_rules,
    first_comers,
    in_order,
)
from coterie_protocols.membership.entries import Member as Member
from coterie_protocols.membership.entries import authority_ops as authority_ops
from coterie_protocols.membership.entries import rules_after as rules_after
from coterie_protocols.membership.seniority import second_keys
from coterie_protocols.membership.standing import Logs, Standing, UnforkedLogs

LATE: Final = "its invitation had been revoked"
NOBODY_ELSE: Final[Standings] = {}


@dataclass(frozen=True, slots=True)
class FormerMember:
    """A peer that was removed by the peer `by` in `event`. `time_ms` is according to the wall clock of `by`."""

    member: Member
    by: PeerId
    event: Cid
    time_ms: int
    reason: str = ""


class Authority:
    """The members, their current and past roles, and the point from which version 2 of the rules applies.

    `rules_from` is the least `lamport` of the effective `rules` ops, or None if there is none. `former` has the peers
    that were removed or have left. `revoked_joins` has those among them that were admitted by a revoked invitation and
    that no admin has explicitly removed yet.
    """

    __slots__ = ("_owners", "_recovery_keys", "_standings", "former", "latecomers", "members", "rules_from")

    def __init__(
        self,
        members: Mapping[PeerId, Member],
        rules_from: int | None = None,
        former: Mapping[PeerId, FormerMember] | None = None,
        role_histories: Standings = NOBODY_ELSE,
        owners: Mapping[PeerId, PeerId] | None = None,
        recovery_keys: frozenset[PeerId] = frozenset(),
    ) -> None:
        self.members = members
        self.rules_from = rules_from
        self.former = former or {}
        self._standings = role_histories
        self._owners = owners or {}
        self._recovery_keys = recovery_keys
        self.latecomers = frozenset(
            peer for peer, history in role_histories.items() if history.late and not history.is_removed_by_others
        )

    def under_rules(self, event: Header) -> bool:
        """Return whether the event is evaluated under version 2 of the rules. Older events keep their meaning."""
        return self.rules_from is not None and event.lamport > self.rules_from

    def may(self, peer: PeerId, role: Role) -> bool:
        """Return whether the peer currently has the role."""
        member = self.members.get(peer)
        return member is not None and role in member.roles

    def allows(self, event: Header, role: Role) -> bool:
        """Return whether the author had the role when it wrote the event. This determines which ops are effective."""
        history = self._standings.get(event.author)
        return self.may(event.author, role) if history is None else role in history.at(event)

    def ever(self, peer: PeerId) -> Member | None:
        """Return the member record of a current or former member, or None."""
        if peer in self.former:
            return self.former[peer].member
        return self.members.get(peer)

    def changes_of(self, peer: PeerId) -> tuple[Cid, ...]:
        """Return the CIDs of the events that contain effective role changes for the peer."""
        history = self._standings.get(peer)
        return () if history is None else tuple(change.header.cid for change in history.changes)

    def voids(self, event: Header) -> bool:
        """Return whether the author wrote the event after its removal."""
        return event.author in self.former and not self._standings[event.author].counts(event)

    @property
    def known(self) -> frozenset[PeerId]:
        """All current and former members."""
        return frozenset((*self.members, *self._standings))

    def rights_of(self, peer: PeerId) -> tuple[object, object]:
        """Return a value that determines the peer's permissions, to be compared for equality."""
        return self.members.get(peer), self._standings.get(peer)

    def second_certificates(self, peer: PeerId) -> list[Certificate]:
        """Return the certificates for the secondary key of a peer that was promoted to admin after joining."""
        history = self._standings.get(peer)
        changes = () if history is None else history.changes
        return [change.op.certificate for change in changes if change.op.certificate is not None]

    def owner_of(self, issuer: PeerId) -> PeerId:
        """Return the member that owns a signing key: the key's own peer id, unless it is a secondary key."""
        return self._owners.get(issuer, issuer)

    def is_open(self, certificate: Certificate) -> bool:
        """Return whether the invitation has not been revoked. A recovery key stays valid if its issuer leaves."""
        issuer = self.owner_of(certificate.issuer)
        former = self.former.get(issuer)
        if former is not None:
            return former.by == issuer and certificate.invite in self._recovery_keys
        return not self.changes_of(issuer) or self.may(issuer, "admin")

    def overused(self) -> list[list[Member]]:
        """Return the members of each invitation that was used too often, as can happen during a network partition."""
        members_by_invite: dict[PeerId, list[Member]] = {}
        for member in self.members.values():
            if member.invite is not None:
                members_by_invite.setdefault(member.invite, []).append(member)
        return [group for group in members_by_invite.values() if len(group) > group[0].uses]


def resolve_authority(ops: Iterable[AuthorityOp], logs: Logs | None = None) -> Authority:
    """Resolve a set of authority ops. The result does not depend on their order."""
    ordered = in_order(ops)
    rules = counting_rules(ordered)
    if not rules:
        return Authority(first_comers(ordered))
    admissions = all_invited(ordered, rules)
    admin_ops = [(header, op) for header, op in ordered if isinstance(op, Act)]
    owners = second_keys(admissions.entries, admin_ops)
    recovery = [(header, op) for header, op in ordered if isinstance(op, RecoveryKey)]
    histories = standings(admissions.entries, owners, admin_ops, logs or UnforkedLogs(), recovery)
    return _judged(admissions, histories, owners, rules[0][0].lamport, frozenset(op.invite for _, op in recovery))


def changed_rights(before: Authority, after: Authority) -> frozenset[PeerId]:
    """Return the peers whose events may be authorized differently in `after` than in `before`."""
    peers = before.known | after.known
    if before.rules_from != after.rules_from:
        return peers
    return frozenset(peer for peer in peers if before.rights_of(peer) != after.rights_of(peer))


def _judged(
    admissions: Entered,
    histories: Standings,
    owners: Mapping[PeerId, PeerId],
    rules_from: int,
    recovery_keys: frozenset[PeerId],
) -> Authority:
    members = {
        peer: replace(member, roles=histories[peer].now()) if peer in histories else member
        for peer, member in admissions.members.items()
        if peer not in owners and (peer not in histories or histories[peer].end is None)
    }
    former = {
        peer: _former(admissions.members[peer], history)
        for peer, history in histories.items()
        if history.end is not None
    }
    return Authority(members, rules_from, former, histories, owners, recovery_keys)


def _former(member: Member, history: Standing) -> FormerMember:
    removal = history.end
    assert removal is not None, "the peer is a former member"
    reason = removal.op.reason if isinstance(removal.op, Remove) and removal.op.member == member.peer else LATE
    return FormerMember(member, removal.header.author, removal.header.cid, removal.header.time_ms, reason)
