"""The roles of a peer at each position in its log, according to its invitations and later admin ops."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, Generic, Protocol, TypeVar

from coterie_protocols.clock.event import Header, Tip
from coterie_protocols.clock.ops import Act, Remove, Role, SetRoles
from coterie_protocols.identity import PeerId

Roles = frozenset[Role]
NOTHING: Final[Roles] = frozenset()
FINISHING: Final[Roles] = frozenset(("work",))
ActT_co = TypeVar("ActT_co", bound=Act, covariant=True)


class Logs(Protocol):
    """Queries about the order of events within each author's log."""

    def is_tip_of(self, tip: Tip, author: PeerId) -> bool:
        """Return whether `tip` identifies a known event of `author`."""
        ...

    def leads_to(self, event: Header, tip: Tip) -> bool:
        """Return whether `event` is the event `tip` or precedes it in the log. Both must have the same author."""
        ...


class UnforkedLogs:
    """A `LogOrder` that assumes that no log has forked, so comparing sequence numbers is sufficient."""

    def is_tip_of(self, tip: Tip, author: PeerId) -> bool:
        return True

    def leads_to(self, event: Header, tip: Tip) -> bool:
        return event.seq <= tip.seq


@dataclass(frozen=True, slots=True)
class Said(Generic[ActT_co]):
    """An effective admin op, and the header of the event that contains it."""

    header: Header
    op: ActT_co


def last_before(header: Header, op: Remove | SetRoles) -> Tip | None:
    """Return the member's last event that the op does not affect. For a self-removal, this is the op's own event."""
    if op.member == header.author:
        return Tip(header.seq, header.cid)
    return None if op.last is None else Tip(op.seq, op.last)


def last_words(changes: Sequence[Said[SetRoles]]) -> list[Said[SetRoles]]:
    """Return the role changes that no other change in `changes` supersedes."""
    replaced = {cid for action in changes for cid in action.op.after}
    return [action for action in changes if action.header.cid not in replaced]


@dataclass(frozen=True, slots=True)
class Standing:
    """The role history of one peer. `invited_roles` are the roles that its invitations grant.

    `revoked_by` is the op that revoked the peer's invitation, if any. Such a peer is never a member, but the work that
    it finished before an admin explicitly removed it stays effective. `in_admin_set` is true if the peer may have the
    role `admin` at all.
    """

    invited: Roles
    removals: tuple[Said[Remove], ...]
    changes: tuple[Said[SetRoles], ...]
    logs: Logs
    late: Said[Remove | SetRoles] | None = None
    leads: bool = False

    @property
    def is_plain(self) -> bool:
        """Whether the peer has exactly the roles that its invitations grant."""
        return not (self.removals or self.changes or self.late)

    @property
    def was_admin(self) -> bool:
        """Whether the peer can have the role `admin` at some position in its log."""
        return not self.late and ("admin" in self.invited or any("admin" in action.op.roles for action in self.changes))

    @property
    def end(self) -> Said[Remove | SetRoles] | None:
        """The first op that ended the peer's membership, or None for a current member."""
        return min(self.removals, key=_age, default=self.late)

    def now(self) -> Roles:
        """Return the roles that apply to the peer's future requests and events."""
        return NOTHING if self.end else self.if_it_stayed()

    def if_it_stayed(self) -> Roles:
        """Return the roles that the peer would currently have if it had not been removed."""
        return self._roles(self.changes)

    def at(self, event: Header) -> Roles:
        """Return the roles that the peer had when it wrote `event`."""
        if not self.counts(event):
            return NOTHING
        if self.late:
            return self.invited & FINISHING if self.is_removed_by_others else NOTHING
        return self._roles([action for action in self.changes if not self._leaves_alone(action, event)])

    def counts(self, event: Header) -> bool:
        """Return whether the peer wrote `event` before all of its removals."""
        return all(self._leaves_alone(action, event) for action in self.removals)

    @property
    def is_removed_by_others(self) -> bool:
        """Whether another admin has explicitly removed the peer."""
        return any(action.header.author != action.op.member for action in self.removals)

    def _leaves_alone(self, action: Said[Remove] | Said[SetRoles], event: Header) -> bool:
        last = last_before(action.header, action.op)
        return last is not None and self.logs.leads_to(event, last)

    def _roles(self, changes: Sequence[Said[SetRoles]]) -> Roles:
        """Return the roles that result from `changes`. Concurrent changes grant only the roles that they share."""
        latest = [frozenset(action.op.roles) for action in last_words(changes)]
        roles = frozenset[Role].intersection(*latest) if latest else self.invited
        return roles if self.leads else roles - {"admin"}


def _age(action: Said[Act]) -> tuple[int, str]:
    return action.header.lamport, action.header.cid
