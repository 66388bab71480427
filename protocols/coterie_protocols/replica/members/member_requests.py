"""Records the local user's membership changes: removals, role changes, successors and recovery keys.

Each op is first evaluated against the known history. An op that would have no effect is rejected with the reason.
"""

from collections.abc import Callable
from dataclasses import dataclass
from shlex import quote

from coterie_protocols.clock.clock import Clock
from coterie_protocols.clock.event import Event, Header, Tip
from coterie_protocols.clock.op_limits import find_op_error
from coterie_protocols.clock.ops import (
    KEYED_ROLES,
    RETAINED_ENTRIES_MAX,
    SERVER_ROLES,
    SUPERSEDED_ROLE_OPS_MAX,
    AdminOp,
    RecoveryKey,
    Remove,
    Role,
    SetRoles,
    SetSuccessor,
)
from coterie_protocols.effects import Reply, Send
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import LOST_ADMIN_HINT, NotAllowed, NotFound, TryLater, UserError
from coterie_protocols.identity import PeerId
from coterie_protocols.membership.authority import Authority
from coterie_protocols.presence.presence import Presence
from coterie_protocols.replica.event_log import EventLog
from coterie_protocols.replica.members.issuer_key import IssuerKey
from coterie_protocols.replica.reaction import Reaction
from coterie_protocols.scheduling.state import State
from coterie_protocols.stimuli import RecoveryKeyCreated, RemovalRequested, RoleChangeRequested, SuccessorChosen
from coterie_protocols.sync.message_encoding import encode_message
from coterie_protocols.sync.messages import Events

_MemberChange = RemovalRequested | RoleChangeRequested | SuccessorChosen
MemberRequest = RemovalRequested | RoleChangeRequested | SuccessorChosen | RecoveryKeyCreated


@dataclass(frozen=True, slots=True)
class MemberRequests:
    """Handles the membership requests of the local peer `me`."""

    me: PeerId
    clock: Clock
    state: State
    presence: Presence
    event_log: EventLog
    get_name: Callable[[PeerId], str]
    issuer_key: IssuerKey

    def handle_request(self, request: MemberRequest, reaction: Reaction) -> None:
        """Record a request and respond to it. The response is sent after the event has been saved."""
        try:
            if isinstance(request, RecoveryKeyCreated):
                self._record_recovery_key(request, reaction)
                return
            op = self._build_op(request)
            if problem := find_op_error(op):
                raise UserError(f"cannot record the change: {problem}", "use a shorter reason")
            self._require_effect(op)
        except UserError as error:
            reaction.effects.append(Reply(request.request, None, error))
            return
        last = None if isinstance(op, SetSuccessor) else op.last
        event = self.event_log.write_event((op,), reaction, required_parents=() if last is None else (last,))
        if self.me in self.state.authority.former:  # this peer will not announce again
            self._send_immediately(event, reaction)
        reaction.effects.append(Reply(request.request, None))

    def _send_immediately(self, event: Event, reaction: Reaction) -> None:
        """Send an event directly to all connected members, because this machine may shut down right afterward."""
        message = encode_message(Events((event.data,)))
        reaction.effects += [Send(peer, message) for peer in self.presence.list_connected(self.state.members)]

    def _record_recovery_key(self, request: RecoveryKeyCreated, reaction: Reaction) -> None:
        if self.issuer_key.get() is None or not self.state.authority.has_role(self.me, "admin"):
            raise self._build_permission_error("only an admin may create recovery keys")
        self._send_immediately(self.event_log.write_event((RecoveryKey(request.invite),), reaction), reaction)
        reaction.effects.append(Reply(request.request, None))

    def _require_other_admin(self, member: PeerId) -> None:
        if member == self.me:
            raise UserError("a machine cannot be its own successor", "name another admin; see: coterie peer list")
        if not self.state.authority.has_role(member, "admin"):
            name = self.get_name(member)
            raise UserError(f"{name} is not an admin", f"promote it first: coterie peer role {quote(name)} --add admin")

    def _build_op(self, request: _MemberChange) -> AdminOp:
        member, authority = request.member, self.state.authority
        self._require_member(request)
        is_role_change = isinstance(request, RoleChangeRequested)
        if member == self.me and not is_role_change and not self.presence.list_connected(self.state.members):
            raise TryLater(
                "no other machine is connected to receive the change",
                "start one; if all are lost, see: coterie recovery status",
            )
        if (member != self.me or is_role_change) and not authority.has_role(self.me, "admin"):
            raise self._build_permission_error(f"only an admin may make this change to {self.get_name(member)}")
        if isinstance(request, SuccessorChosen):
            self._require_other_admin(member)
            return SetSuccessor(member)
        if isinstance(request, RemovalRequested):
            last = self._find_last_effective_event(member, request.since)
            keep = self._get_invitees(member, request.since)
            seq, cid = (0, None) if last is None else (last.seq, last.cid)
            return Remove(member, seq, cid, request.reason, keep, retroactive=request.since is not None)
        return self.build_role_op(member, request.roles)

    def _require_member(self, request: _MemberChange) -> None:
        former = self.state.authority.former.get(request.member)
        if former is not None and not (isinstance(request, RemovalRequested) and request.since):
            raise UserError(
                f"{self.get_name(request.member)} is no longer a member: it was removed by {self.get_name(former.by)}",
                "to invalidate more of its events: coterie peer remove NAME --since EVENT",
            )
        if former is None and request.member not in self.state.members:
            raise NotFound(f"no machine {request.member}", "see: coterie peer list")

    def build_role_op(self, member: PeerId, roles: frozenset[Role]) -> SetRoles:
        """Return the op that sets a member's roles. `server` alone is added to its current roles."""
        current = self.state.members[member].roles
        if self.state.authority.is_temporary(member) and not roles <= {"work", "observe"}:
            raise UserError(
                f"{self.get_name(member)} is temporary, so it can only have the role work",
                "remove it, and add it again without --temporary",
            )
        if "server" in roles:
            roles |= SERVER_ROLES | (current if roles == {"server"} else frozenset())
        if member == self.me:
            if not (roles ^ current) <= {*KEYED_ROLES, "observe"}:
                raise UserError(
                    "a machine cannot change its own roles, except `server`",
                    "run the command on another admin's machine",
                )
            roles = (current - {"server"}) | (roles & {"server"})
        if roles == {"vouch"}:
            raise UserError("`vouch` cannot be a machine's only role", "add the roles submit and work")
        after = self.state.authority.get_role_changes(member)
        if len(after) > SUPERSEDED_ROLE_OPS_MAX:
            raise UserError(
                "the machine's roles have been changed too many times", "remove the machine and invite it again"
            )
        tip = self.clock.frontier[member]
        if member == self.me:
            keep, certificate = frozenset[bytes](), None
        elif "admin" in roles:
            keep, certificate = frozenset[bytes](), self.issuer_key.issue_secondary_certificate(member)
        else:
            keep, certificate = self._get_invitees(member), None
        return SetRoles(member, tuple(sorted(roles)), tip.seq, tip.cid, after, keep, certificate)

    def _find_last_effective_event(self, member: PeerId, since: Cid | None) -> Tip | None:
        """Return the member's last event that stays effective: its latest known event, or the one before `since`."""
        if since is None:
            return self.clock.frontier[member]
        event = self.clock.header(since)
        if event is None or event.author != member:
            raise NotFound(f"{since} is not an event of {self.get_name(member)}", "see: coterie clock --json")
        return None if event.prev is None else Tip(event.seq - 1, event.prev)

    def _get_invitees(self, member: PeerId, since: Cid | None = None) -> frozenset[bytes]:
        """Return the entries that stay valid when a member's invitations are revoked.

        A former member needs its entry too, or the runs, notes and invitations that it wrote would lose their effect.
        """
        invitees = self.state.get_invitees(member, self.state.members)
        if len(invitees) > RETAINED_ENTRIES_MAX:
            raise UserError(
                f"the machine invited {len(invitees)} others, but a removal can retain at most {RETAINED_ENTRIES_MAX}",
                "remove some of them first",
            )
        for peer in self._list_former_members(since):
            extended = invitees | self.state.get_invitees(member, (peer,))
            if len(extended) > RETAINED_ENTRIES_MAX:
                break
            invitees = extended
        return invitees

    def _list_former_members(self, since: Cid | None) -> list[PeerId]:
        """Return them newest first. Omit those removed from `since` on, who could return if that removal is voided."""
        first_void = None if since is None else self.clock.header(since)
        removed_at: dict[PeerId, int] = {}
        for peer, former in self.state.authority.former.items():
            removal = self.clock.header(former.event)
            if removal is not None and (first_void is None or removal.lamport < first_void.lamport):
                removed_at[peer] = removal.lamport
        return sorted(removed_at, key=lambda peer: (removed_at[peer], peer), reverse=True)

    def _require_effect(self, op: AdminOp) -> None:
        """Raise UserError if the op would have no effect.

        An op has no effect if its target outranks this peer or is the last admin.
        """
        if isinstance(op, SetSuccessor) or self._takes_effect(op, self.simulate(op, self.me)):
            return
        if op.member == self.me:
            raise UserError(
                "this machine is the only admin: without it, machines could not be invited or removed",
                "add another admin first: coterie invite --role admin --role submit --role work",
            )
        raise self._build_permission_error(
            f"{self.get_name(op.member)} is a higher-ranking admin than this machine", op
        )

    def _would_succeed(self, peer: PeerId, op: Remove | SetRoles) -> bool:
        return peer != op.member and self._takes_effect(op, self.simulate(op, peer))

    def _takes_effect(self, op: Remove | SetRoles, authority: Authority) -> bool:
        if isinstance(op, Remove):
            return op.member in authority.former
        return op.member in authority.members and authority.members[op.member].roles == frozenset(op.roles)

    def simulate(self, op: AdminOp, author: PeerId) -> Authority:
        """Return the authority that would result if `author` wrote the op now."""
        tip, last = self.clock.frontier[author], None if isinstance(op, SetSuccessor) else op.last
        lamport = 1 + max(head.lamport for head in self.clock.heads)
        parents = () if last is None else (last,)
        # A self-removal ends the log at its own event, which the clock must know to follow a forked log.
        position = tip if isinstance(op, Remove) and op.member == author else Tip(tip.seq + 1, Cid("next"))
        event = Header(position.cid, self.clock.coterie, author, position.seq, tip.cid, parents, lamport, 0)
        return self.state.simulate_authority(event, op)

    def _build_permission_error(self, message: str, op: Remove | SetRoles | None = None) -> NotAllowed:
        """Build an error whose hint lists the admins that may make the change instead."""
        authority = self.state.authority
        admins = [peer for peer in authority.members if authority.has_role(peer, "admin") and peer != self.me]
        permitted = [peer for peer in admins if op is None or self._would_succeed(peer, op)]
        names = ", ".join(sorted(map(self.get_name, permitted)))
        hint = f"run the command on one of these machines: {names}" if names else "no other machine can do this either"
        has_online_admin = any(map(self.presence.is_alive, permitted))
        return NotAllowed(message, hint if has_online_admin else f"{hint}; {LOST_ADMIN_HINT}")
