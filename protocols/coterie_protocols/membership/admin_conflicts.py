"""Conflict resolution for admin ops, such as two admins removing or demoting each other.

Admins are evaluated in order of rank. All ops of higher-ranking admins about a peer are applied before that peer's own
ops are considered. Anything that a former admin writes therefore has no effect, whatever timestamps it uses. An admin
can change any peer except the admins that outrank it.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace

from coterie_protocols.clock.event import Header
from coterie_protocols.clock.ops import (
    AdminOp,
    Genesis,
    RecoveryKey,
    Remove,
    Role,
    SetRoles,
    SetSuccessor,
    get_entry_prefix,
)
from coterie_protocols.identity import PeerId
from coterie_protocols.membership.entries import FOUNDER_ROLES, Entry
from coterie_protocols.membership.ranking import rank_peers
from coterie_protocols.membership.recovery import RecoveryIndex
from coterie_protocols.membership.role_history import (
    NO_ROLES,
    AdminAction,
    LogOrder,
    RoleHistory,
    drop_superseded,
    get_last_unaffected,
)

RoleHistories = dict[PeerId, RoleHistory]
Revocation = AdminAction[Remove | SetRoles]


def resolve_role_histories(
    entries: Mapping[PeerId, Sequence[Entry]],
    owners: Mapping[PeerId, PeerId],
    admin_ops: Sequence[tuple[Header, AdminOp]],
    logs: LogOrder,
    recovery: Sequence[tuple[Header, RecoveryKey]] = (),
) -> RoleHistories:
    """Return the role history of each peer whose roles differ from those granted by its invitations.

    `admin_ops` and `recovery` must be sorted by (Lamport time, CID). `owners` maps secondary keys, which have no role
    history, to their members.
    """
    if not admin_ops:
        return {}
    histories = _AdminEvaluator(entries, owners, admin_ops, logs, recovery).evaluate_all()
    if not any("admin" in history.get_current_roles() for history in histories.values()):
        departures = [
            (_get_departure_order(history), peer)
            for peer, history in histories.items()
            if _left_voluntarily(peer, history)
        ]
        histories = _AdminEvaluator(
            entries, owners, admin_ops, logs, recovery, last_admin=max(departures)[1]
        ).evaluate_all()
    return {
        peer: history
        for peer, history in histories.items()
        if not history.is_unchanged or history.invited_roles != _collect_roles(entries[peer])  # one entry is revoked
    }


def _left_voluntarily(peer: PeerId, history: RoleHistory) -> bool:
    """Return whether the peer would still be an admin if it had not removed itself."""
    return "admin" in history.get_roles_ignoring_removals() and all(
        action.header.author == peer for action in history.removals
    )


def _get_departure_order(history: RoleHistory) -> tuple[int, str]:
    assert history.first_removal is not None, "the peer has left"
    return history.first_removal.header.lamport, history.first_removal.header.cid


class _AdminEvaluator:
    """A single evaluation of all admins. Self-removals of `last_admin` are ignored, so that an admin remains."""

    def __init__(
        self,
        entries: Mapping[PeerId, Sequence[Entry]],
        owners: Mapping[PeerId, PeerId],
        admin_ops: Sequence[tuple[Header, AdminOp]],
        logs: LogOrder,
        recovery: Sequence[tuple[Header, RecoveryKey]],
        last_admin: PeerId | None = None,
    ) -> None:
        self._entries = entries
        self._owners = owners
        self._ranking = rank_peers(entries, owners)
        self._logs = logs
        self._last_admin = last_admin
        self._ops_by_author: dict[PeerId, list[tuple[Header, AdminOp]]] = {}
        self._actions_by_target: dict[PeerId, list[Revocation]] = {}
        self._admins: RoleHistories = {}
        self._revocations: dict[PeerId, list[Revocation]] = {}
        self._revoked_joins: dict[PeerId, Revocation] = {}
        self._evaluated = set[PeerId]()
        self._recovery_index = RecoveryIndex(entries, owners, recovery, logs)
        for header, op in admin_ops:
            self._ops_by_author.setdefault(header.author, []).append((header, op))

    def evaluate_all(self) -> RoleHistories:
        """Return the role history of every peer."""
        for peer in self._ranking:
            self._evaluate_in_order(peer)
        return {peer: self._admins.get(peer) or self._compute_history(peer) for peer in self._ranking}

    def _evaluate_in_order(self, peer: PeerId) -> None:
        """Evaluate the peers that joined with the recovery keys of `peer`, and then `peer` itself.

        Each evaluated peer is immediately followed by its successor, if it has one.
        """
        stack, expanded = [peer], set[PeerId]()
        while stack:
            current = stack[-1]
            if current in self._ranking and current not in self._evaluated and current not in expanded:
                expanded.add(current)
                stack += reversed(self._recovery_index.get_recovered_peers(current, self._compute_history))
                continue
            stack.pop()
            if current in self._ranking and current not in self._evaluated:
                self._evaluated.add(current)
                if successor := self._evaluate_peer(current):
                    stack.append(successor)

    def _evaluate_peer(self, peer: PeerId) -> PeerId | None:
        """Apply the ops that a peer wrote as an admin, and return its successor, if any."""
        history = self._compute_history(peer)
        if history.revoked_by:
            self._revoked_joins[peer] = history.revoked_by
        if not history.was_admin:
            return None
        successor, history = None, replace(history, in_admin_set=True)
        self._admins[peer] = history
        self._revocations[peer] = _list_revocations(history)  # final: peers evaluated later cannot add revocations
        for header, op in self._ops_by_author.get(peer, ()):
            if "admin" not in history.get_roles_at(header):
                continue
            if isinstance(op, SetSuccessor):
                successor = op.member
            elif isinstance(op, SetRoles) and op.member == peer:
                own_changes = (*self._admins[peer].own_changes, AdminAction(header, op))
                self._admins[peer] = replace(self._admins[peer], own_changes=own_changes)
            elif op.member not in self._admins and self._has_valid_last(header, op):
                self._actions_by_target.setdefault(op.member, []).append(AdminAction(header, op))
        return successor

    def _has_valid_last(self, header: Header, op: Remove | SetRoles) -> bool:
        last = get_last_unaffected(header, op)
        return last is None or self._logs.is_valid_tip(last, op.member)

    def _compute_history(self, peer: PeerId) -> RoleHistory:
        """Return the peer's role history according to the ops applied so far."""
        entries = self._entries[peer]
        revocations = [self._find_revocation(entry) for entry in entries]
        valid_entries = [entry for entry, revocation in zip(entries, revocations, strict=True) if revocation is None]
        return self._build_history(
            peer, _collect_roles(valid_entries or entries), None if valid_entries else revocations[0]
        )

    def _build_history(
        self, peer: PeerId, invited_roles: frozenset[Role] = NO_ROLES, revoked_by: Revocation | None = None
    ) -> RoleHistory:
        """Return the role history of a peer whose invitations grant `invited_roles`.

        A self-removal is included unless another admin had already removed the peer.
        """
        actions = self._actions_by_target.get(peer, ())
        removals = tuple(AdminAction(action.header, action.op) for action in actions if isinstance(action.op, Remove))
        changes = tuple(AdminAction(action.header, action.op) for action in actions if isinstance(action.op, SetRoles))
        history = RoleHistory(invited_roles, removals, changes, self._logs, revoked_by)
        self_removals = [
            action for action in self._iter_self_removals(peer) if history.precedes_removals(action.header)
        ]
        return replace(history, removals=(*removals, *self_removals)) if self_removals else history

    def _iter_self_removals(self, peer: PeerId) -> Iterator[AdminAction[Remove]]:
        for header, op in self._ops_by_author.get(peer, ()) if peer != self._last_admin else ():
            if isinstance(op, Remove) and op.member == peer:
                yield AdminAction(header, op)

    def _find_revocation(self, entry: Entry) -> Revocation | None:
        """Return the op that invalidates an entry, or None if the entry is valid.

        An entry is invalid if its invitation was revoked or its issuer may not invite. If the issuer has not been
        evaluated yet, which can happen for a successor, check the chain of entries that leads to the issuer in the same
        way.
        """
        header, op = entry
        while not isinstance(op, Genesis):
            issuer = self._owners.get(op.certificate.issuer, op.certificate.issuer)
            for revocation in self._get_revocations(issuer):
                if get_entry_prefix(
                    header.cid
                ) not in revocation.op.retained_entries and not self._recovery_index.survives_removal(
                    op, issuer, revocation.header
                ):
                    return revocation
            if issuer in self._admins:
                return None
            may_become_admin = issuer in self._ranking and issuer not in self._evaluated
            if not may_become_admin or (issuer != op.certificate.issuer and not self._is_promoted(issuer)):
                return self._revoked_joins.get(issuer) or AdminAction(header, Remove(header.author, 0, None))
            header, op = self._ranking[issuer]
        return None

    def _is_promoted(self, peer: PeerId) -> bool:
        """Return whether a higher-ranking admin has promoted the peer to admin."""
        return any(
            isinstance(action.op, SetRoles) and "admin" in action.op.roles
            for action in self._actions_by_target.get(peer, ())
        )

    def _get_revocations(self, issuer: PeerId) -> list[Revocation]:
        """Return the ops known so far that revoke an admin's invitations."""
        revocations = self._revocations.get(issuer)
        return _list_revocations(self._build_history(issuer)) if revocations is None else revocations


def _list_revocations(history: RoleHistory) -> list[Revocation]:
    """Return the removals of an admin, and the role changes that demote it and have not been superseded."""
    return [
        *history.removals,
        *(action for action in drop_superseded(history.changes) if "admin" not in action.op.roles),
    ]


def _collect_roles(entries: Sequence[Entry]) -> frozenset[Role]:
    roles = frozenset[Role]()
    for _, op in entries:
        roles |= FOUNDER_ROLES if isinstance(op, Genesis) else frozenset(op.certificate.roles)
    return roles
