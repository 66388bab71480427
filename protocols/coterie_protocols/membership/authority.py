"""Resolution of membership and of current and past roles, using only entries, `rules` ops and admin ops.

Authority is resolved before any other op is evaluated. It is recomputed from scratch whenever one of these ops arrives,
never updated incrementally.
"""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final

from coterie_protocols.clock.event import Header
from coterie_protocols.clock.ops import AdminOp, Certificate, RecoveryKey, Remove, Role
from coterie_protocols.encoding import Cid
from coterie_protocols.identity import PeerId
from coterie_protocols.membership.admin_conflicts import RoleHistories, resolve_role_histories
from coterie_protocols.membership.entries import (
    Admissions,
    AuthorityOp,
    find_effective_rules,
    resolve_admissions,
    resolve_legacy_members,
    sort_authority_ops,
)
from coterie_protocols.membership.entries import Member as Member
from coterie_protocols.membership.entries import build_rules_op as build_rules_op
from coterie_protocols.membership.entries import extract_authority_ops as extract_authority_ops
from coterie_protocols.membership.ranking import find_mixed_entries, find_secondary_keys, rank_peers
from coterie_protocols.membership.role_history import (
    SERVER_PREREQUISITES,
    AdminAction,
    LogOrder,
    RoleHistory,
    UnforkedLogOrder,
)
from coterie_protocols.privileges import Privilege

REVOKED_INVITATION_REASON: Final = "its invitation had been revoked"
NO_ROLE_HISTORIES: Final[RoleHistories] = {}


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

    `rules_from` is the lowest `lamport` of the effective `rules` ops, or None if there is no such op. `former` holds
    the peers that were removed or have left. `revoked_joins` holds the former members that were admitted by a revoked
    invitation and that no admin has explicitly removed yet.
    """

    __slots__ = (
        "_owners",
        "_recovery_keys",
        "_role_histories",
        "former",
        "members",
        "ranking",
        "revoked_joins",
        "rules_from",
        "temporary",
    )

    def __init__(
        self,
        members: Mapping[PeerId, Member],
        rules_from: int | None = None,
        former: Mapping[PeerId, FormerMember] | None = None,
        role_histories: RoleHistories = NO_ROLE_HISTORIES,
        owners: Mapping[PeerId, PeerId] | None = None,
        recovery_keys: Sequence[tuple[Header, RecoveryKey]] = (),
        ranking: Iterable[PeerId] | None = None,
    ) -> None:
        self.members = members
        self.temporary = frozenset(peer for peer, member in members.items() if member.is_temporary)
        self.ranking = tuple(peer for peer in (members if ranking is None else ranking) if peer in members)
        """The current members, the most senior first."""
        self.rules_from = rules_from
        self.former = former or {}
        self._role_histories = role_histories
        self._owners = owners or {}
        self._recovery_keys = recovery_keys
        self.revoked_joins = frozenset(
            peer for peer, history in role_histories.items() if history.revoked_by and not history.is_removed_by_others
        )

    def uses_current_rules(self, event: Header) -> bool:
        """Return whether the event is evaluated under version 2 of the rules. Older events keep their meaning."""
        # No event is older than a `rules` op in the genesis, whatever Lamport time it claims.
        return self.rules_from is not None and (event.lamport > self.rules_from or self.rules_from == 1)

    def has_role(self, peer: PeerId, role: Role) -> bool:
        """Return whether the peer currently has the role."""
        member = self.members.get(peer)
        return member is not None and role in member.roles

    def is_temporary(self, peer: PeerId) -> bool:
        """Return whether the peer is a member on which nothing may depend."""
        return peer in self.temporary

    def lacks_privilege(self, peer: PeerId, privilege: Privilege) -> bool:
        """Return whether something is withheld from a temporary member. The validity of an op never depends on this."""
        return peer in self.temporary and privilege not in self.members[peer].privileges

    def was_ever_temporary(self, peer: PeerId) -> bool:
        member = self.find_current_or_former(peer)
        return member is not None and member.is_temporary

    def had_role(self, event: Header, role: Role) -> bool:
        """Return whether the author had the role when it wrote the event. This determines which ops are effective."""
        history = self._role_histories.get(event.author)
        return self.has_role(event.author, role) if history is None else role in history.get_roles_at(event)

    def find_current_or_former(self, peer: PeerId) -> Member | None:
        """Return the member record of a current or former member, or None."""
        if peer in self.former:
            return self.former[peer].member
        return self.members.get(peer)

    def get_role_changes(self, peer: PeerId) -> tuple[Cid, ...]:
        """Return the CIDs of the events that contain effective role changes for the peer."""
        history = self._role_histories.get(peer)
        return (
            () if history is None else tuple(change.header.cid for change in (*history.changes, *history.own_changes))
        )

    def is_after_removal(self, event: Header) -> bool:
        """Return whether the author wrote the event after its removal."""
        return event.author in self.former and not self._role_histories[event.author].precedes_removals(event)

    def is_retracted(self, event: Header) -> bool:
        """Return whether an admin has deliberately withdrawn the event, by removing its author retroactively."""
        return event.author in self.former and self._role_histories[event.author].is_retracted(event)

    @property
    def all_peers(self) -> frozenset[PeerId]:
        """All current and former members."""
        return frozenset((*self.members, *self._role_histories))

    def get_permission_state(self, peer: PeerId) -> tuple[object, object]:
        """Return a value that determines the peer's permissions, to be compared for equality."""
        return self.members.get(peer), self._role_histories.get(peer)

    def get_secondary_key_certificates(self, peer: PeerId) -> list[Certificate]:
        """Return the certificates for the secondary key of a peer that was promoted to admin after joining."""
        history = self._role_histories.get(peer)
        changes = () if history is None else history.changes
        return [change.op.certificate for change in changes if change.op.certificate is not None]

    def get_key_owner(self, issuer: PeerId) -> PeerId:
        """Return the member that owns a signing key: the key's own peer id, unless it is a secondary key."""
        return self._owners.get(issuer, issuer)

    def is_unrevoked(self, certificate: Certificate) -> bool:
        """Return whether the invitation has not been revoked.

        A recovery key stays valid if its issuer leaves. That of the genesis outranks everyone who could revoke it.
        """
        return self._is_unrevoked(self.get_key_owner(certificate.issuer), certificate.invite)

    def has_recovery_key(self) -> bool:
        """Return whether a recovery key exists that is neither used nor revoked."""
        used = {member.invite for member in map(self.find_current_or_former, self.all_peers) if member}
        return any(
            op.invite not in used and self.had_role(header, "admin") and self._is_unrevoked(header.author, op.invite)
            for header, op in self._recovery_keys
        )

    def _is_unrevoked(self, issuer: PeerId, invite: PeerId) -> bool:
        declarations = [header for header, op in self._recovery_keys if op.invite == invite]
        if any(header.coterie is None and header.author == issuer for header in declarations):
            return True
        former = self.former.get(issuer)
        if former is not None:
            return former.by == issuer and bool(declarations)
        return not self.get_role_changes(issuer) or self.has_role(issuer, "admin")

    def find_unconfirmed_departures(self) -> dict[PeerId, AdminAction[Remove]]:
        """Return the only self-removal of each former admin that no other admin has removed.

        Admins with a recovery key are omitted, because a removal by another admin would revoke that key.
        """
        key_issuers = {header.author for header, _ in self._recovery_keys}
        return {
            peer: history.removals[0]
            for peer, history in self._role_histories.items()
            if history.was_admin
            and len(history.removals) == 1
            and not history.is_removed_by_others
            and peer not in key_issuers
        }

    def find_invited_servers(self) -> list[PeerId]:
        """Return the members that were invited as servers, and whose roles no admin has ever changed.

        An invitation that admitted several peers during a partition is ambiguous, and makes no further servers.
        """
        everyone = (*self.members.values(), *(former.member for former in self.former.values()))
        uses = Counter(member.invite for member in everyone)
        return [
            peer
            for peer, member in sorted(self.members.items())
            if member.is_invited_server
            and member.roles == SERVER_PREREQUISITES
            and uses[member.invite] == 1
            and not self.get_role_changes(peer)
        ]

    def find_overused_invitations(self) -> list[list[Member]]:
        """Return the members of each invitation that was used too often, as can happen during a network partition."""
        members_by_invite: dict[PeerId, list[Member]] = {}
        for member in self.members.values():
            if member.invite is not None:
                members_by_invite.setdefault(member.invite, []).append(member)
        return [group for group in members_by_invite.values() if len(group) > group[0].uses]


def resolve_authority(ops: Iterable[AuthorityOp], logs: LogOrder | None = None) -> Authority:
    """Resolve a set of authority ops. The result does not depend on their order."""
    ordered = sort_authority_ops(ops)
    rules = find_effective_rules(ordered)
    if not rules:
        return Authority(resolve_legacy_members(ordered))
    admissions = resolve_admissions(ordered, rules)
    admin_ops = [(header, op) for header, op in ordered if isinstance(op, AdminOp)]
    if void := find_mixed_entries(admissions.entries, admin_ops):
        admissions = resolve_admissions([(header, op) for header, op in ordered if header.cid not in void], rules)
    owners = find_secondary_keys(admissions.entries, admin_ops)
    recovery = [(header, op) for header, op in ordered if isinstance(op, RecoveryKey)]
    histories = resolve_role_histories(admissions.entries, owners, admin_ops, logs or UnforkedLogOrder(), recovery)
    return _build_authority(admissions, histories, owners, rules[0][0].lamport, recovery)


def find_changed_permissions(before: Authority, after: Authority) -> frozenset[PeerId]:
    """Return the peers whose events may be authorized differently in `after` than in `before`."""
    peers = before.all_peers | after.all_peers
    if before.rules_from != after.rules_from:
        return peers
    return frozenset(peer for peer in peers if before.get_permission_state(peer) != after.get_permission_state(peer))


def _build_authority(
    admissions: Admissions,
    histories: RoleHistories,
    owners: Mapping[PeerId, PeerId],
    rules_from: int,
    recovery_keys: Sequence[tuple[Header, RecoveryKey]],
) -> Authority:
    ranking = rank_peers(admissions.entries, owners)  # no removal would apply to a peer without a rank
    members = {
        peer: replace(member, roles=histories[peer].get_current_roles()) if peer in histories else member
        for peer, member in admissions.members.items()
        if peer in ranking and (peer not in histories or histories[peer].first_removal is None)
    }
    former = {
        peer: _build_former_member(admissions.members[peer], history)
        for peer, history in histories.items()
        if history.first_removal is not None
    }
    return Authority(members, rules_from, former, histories, owners, recovery_keys, ranking)


def _build_former_member(member: Member, history: RoleHistory) -> FormerMember:
    removal = history.first_removal
    assert removal is not None, "the peer is a former member"
    reason = (
        removal.op.reason
        if isinstance(removal.op, Remove) and removal.op.member == member.peer
        else REVOKED_INVITATION_REASON
    )
    return FormerMember(member, removal.header.author, removal.header.cid, removal.header.time_ms, reason)
