"""The roles of a peer at each position in its log, according to its invitations and later admin ops."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, Generic, Protocol, TypeVar

from coterie_protocols.clock.event import Header, Tip
from coterie_protocols.clock.ops import AdminOp, Remove, Role, SetRoles
from coterie_protocols.identity import PeerId

Roles = frozenset[Role]
NO_ROLES: Final[Roles] = frozenset()
REVOKED_JOIN_ROLES: Final[Roles] = frozenset(("work",))
SERVER_PREREQUISITES: Final[Roles] = frozenset(("submit", "work"))
AdminOpT_co = TypeVar("AdminOpT_co", bound=AdminOp, covariant=True)


class LogOrder(Protocol):
    """Queries about the order of events within each author's log."""

    def is_valid_tip(self, tip: Tip, author: PeerId) -> bool:
        """Return whether `tip` identifies a known event of `author`."""
        ...

    def is_covered_by(self, event: Header, tip: Tip) -> bool:
        """Return whether `event` is the event `tip` or precedes it in the log. Both must have the same author."""
        ...


class UnforkedLogOrder:
    """A `LogOrder` that assumes that no log has forked, so comparing sequence numbers is sufficient."""

    def is_valid_tip(self, tip: Tip, author: PeerId) -> bool:
        return True

    def is_covered_by(self, event: Header, tip: Tip) -> bool:
        return event.seq <= tip.seq


@dataclass(frozen=True, slots=True)
class AdminAction(Generic[AdminOpT_co]):
    """An effective admin op, and the header of the event that contains it."""

    header: Header
    op: AdminOpT_co


def get_last_unaffected(header: Header, op: Remove | SetRoles) -> Tip | None:
    """Return the member's last event that the op does not affect. For a self-removal, this is the op's own event."""
    if op.member == header.author:
        return Tip(header.seq, header.cid)
    return None if op.last is None else Tip(op.seq, op.last)


def drop_superseded(changes: Sequence[AdminAction[SetRoles]]) -> list[AdminAction[SetRoles]]:
    """Return the role changes that no other change in `changes` supersedes."""
    replaced = {cid for action in changes for cid in action.op.supersedes}
    return [action for action in changes if action.header.cid not in replaced]


@dataclass(frozen=True, slots=True)
class RoleHistory:
    """The role history of one peer. `invited_roles` are the roles that its invitations grant.

    `revoked_by` is the op that revoked the peer's invitation, if any. A peer with a revoked invitation is never a
    member, but the work that it finished before an admin explicitly removed it stays effective. If `in_admin_set` is
    false, the peer never has the `admin` role, whatever its invitations and role changes grant.

    `own_changes` are the role changes that an admin wrote for itself. They decide only whether it is a server, because
    older peers ignore them.
    """

    invited_roles: Roles
    removals: tuple[AdminAction[Remove], ...]
    changes: tuple[AdminAction[SetRoles], ...]
    log_order: LogOrder
    revoked_by: AdminAction[Remove | SetRoles] | None = None
    in_admin_set: bool = False
    own_changes: tuple[AdminAction[SetRoles], ...] = ()

    @property
    def is_unchanged(self) -> bool:
        """Whether the peer has exactly the roles that its invitations grant."""
        return not (self.removals or self.changes or self.own_changes or self.revoked_by)

    @property
    def was_admin(self) -> bool:
        """Whether the peer can have the role `admin` at some position in its log."""
        return not self.revoked_by and (
            "admin" in self.invited_roles or any("admin" in action.op.roles for action in self.changes)
        )

    @property
    def first_removal(self) -> AdminAction[Remove | SetRoles] | None:
        """The first op that ended the peer's membership, or None for a current member."""
        return min(self.removals, key=_get_order_key, default=self.revoked_by)

    def get_current_roles(self) -> Roles:
        """Return the roles that apply to the peer's future requests and events."""
        return NO_ROLES if self.first_removal else self.get_roles_ignoring_removals()

    def get_roles_ignoring_removals(self) -> Roles:
        """Return the roles that the peer would currently have if it had not been removed."""
        return self._resolve_roles(self.changes, self.own_changes)

    def get_roles_at(self, event: Header) -> Roles:
        """Return the roles that the peer had when it wrote `event`."""
        if not self.precedes_removals(event):
            return NO_ROLES
        if self.revoked_by:
            return self.invited_roles & REVOKED_JOIN_ROLES if self.is_removed_by_others else NO_ROLES
        return self._resolve_roles(
            [action for action in self.changes if not self._is_unaffected_by(action, event)],
            [action for action in self.own_changes if not self._is_unaffected_by(action, event)],
        )

    def precedes_removals(self, event: Header) -> bool:
        """Return whether the peer wrote `event` before all of its removals."""
        return all(self._is_unaffected_by(action, event) for action in self.removals)

    def is_retracted(self, event: Header) -> bool:
        """Return whether a retroactive removal has withdrawn `event`."""
        return any(action.op.retroactive and not self._is_unaffected_by(action, event) for action in self.removals)

    @property
    def is_removed_by_others(self) -> bool:
        """Whether another admin has explicitly removed the peer."""
        return any(action.header.author != action.op.member for action in self.removals)

    def _is_unaffected_by(self, action: AdminAction[Remove] | AdminAction[SetRoles], event: Header) -> bool:
        last = get_last_unaffected(action.header, action.op)
        return last is not None and self.log_order.is_covered_by(event, last)

    def _resolve_roles(self, changes: Sequence[AdminAction[SetRoles]], own: Sequence[AdminAction[SetRoles]]) -> Roles:
        """Return the roles that result from `changes`. Concurrent changes grant only the roles that they share."""
        latest = [frozenset(action.op.roles) for action in drop_superseded(changes)]
        roles = frozenset[Role].intersection(*latest) if latest else self.invited_roles
        if own:
            is_server = all("server" in action.op.roles for action in drop_superseded([*changes, *own]))
            roles = roles | {"server"} if is_server else roles - {"server"}
        if "server" in roles and not roles >= SERVER_PREREQUISITES:
            roles -= {"server"}
        return roles if self.in_admin_set else roles - {"admin"}


def _get_order_key(action: AdminAction[AdminOp]) -> tuple[int, str]:
    return action.header.lamport, action.header.cid
