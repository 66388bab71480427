"""Records the local user's membership changes: removals, role changes, successors and recovery keys.

Each op is first evaluated against the known history. An op that would have no effect is rejected with the reason.
"""

from collections.abc import Callable
from dataclasses import dataclass
from shlex import quote

from coterie_protocols.clock.clock import Clock
from coterie_protocols.clock.event import Event, Header, Tip
from coterie_protocols.clock.op_limits import objection
from coterie_protocols.clock.ops import AFTER_MAX, KEEP_MAX, Act, NameHeir, RecoveryKey, Remove, SetRoles
from coterie_protocols.effects import Answer, Send
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import NotAllowed, NotFound, TryLater, UserError
from coterie_protocols.identity import PeerId
from coterie_protocols.membership.authority import Authority
from coterie_protocols.presence.presence import Presence
from coterie_protocols.replica.event_log import EventLog
from coterie_protocols.replica.inviting_key import InvitingKey
from coterie_protocols.replica.reaction import Reaction
from coterie_protocols.scheduling.state import State
from coterie_protocols.stimuli import HeirNamed, RecoveryKeyMade, RemovalAsked, RolesAsked
from coterie_protocols.sync.message_encoding import encode_message
from coterie_protocols.sync.messages import Events

_AboutMember = RemovalAsked | RolesAsked | HeirNamed
MemberRequest = RemovalAsked | RolesAsked | HeirNamed | RecoveryKeyMade


@dataclass(frozen=True, slots=True)
class MemberRequests:
    """Handles the membership requests of the local peer `me`."""

    me: PeerId
    clock: Clock
    state: State
    presence: Presence
    event_log: EventLog
    name_of: Callable[[PeerId], str]
    inviting: InvitingKey

    def serve(self, request: MemberRequest, reaction: Reaction) -> None:
        """Record a request and respond to it. The response is sent after the event has been saved."""
        try:
            if isinstance(request, RecoveryKeyMade):
                self._make_recovery_key(request, reaction)
                return
            op = self._op(request)
            if problem := objection(op):
                raise UserError(f"cannot record the change: {problem}", "use a shorter reason")
            self._require_effect(op)
        except UserError as error:
            reaction.effects.append(Answer(request.request, None, error))
            return
        last = None if isinstance(op, NameHeir) else op.last
        event = self.event_log.write_one((op,), reaction, over=() if last is None else (last,))
        if self.me in self.state.authority.former:  # this peer will not announce again
            self._tell_at_once(event, reaction)
        reaction.effects.append(Answer(request.request, None))

    def _tell_at_once(self, event: Event, reaction: Reaction) -> None:
        """Send an event directly to all connected members, because this machine may shut down right afterward."""
        message = encode_message(Events((event.data,)))
        reaction.effects += [Send(peer, message) for peer in self.presence.connected(self.state.members)]

    def _make_recovery_key(self, request: RecoveryKeyMade, reaction: Reaction) -> None:
        if self.inviting.get() is None or not self.state.authority.may(self.me, "admin"):
            raise self._not_allowed("only an admin may create recovery keys")
        self._tell_at_once(self.event_log.write_one((RecoveryKey(request.invite),), reaction), reaction)
        reaction.effects.append(Answer(request.request, None))

    def _require_other_admin(self, member: PeerId) -> None:
        if member == self.me:
            raise UserError("a machine cannot be its own successor", "name another admin; see: coterie peer list")
        if not self.state.authority.may(member, "admin"):
            name, roles = self.name_of(member), sorted({*self.state.members[member].roles, "admin"})
            raise UserError(
                f"{name} is not an admin", f"promote it first: coterie peer role {quote(name)} {' '.join(roles)}"
            )

    def _op(self, request: _AboutMember) -> Act:
        member, authority = request.member, self.state.authority
        self._require_known(request)
        if member == self.me and not self.presence.connected(self.state.members):
            raise TryLater("no other member is connected to receive the change", "see: coterie peer list")
        if member != self.me and not authority.may(self.me, "admin"):
            raise self._not_allowed(f"only an admin may make this change to {self.name_of(member)}")
        if isinstance(request, HeirNamed):
            self._require_other_admin(member)
            return NameHeir(member)
        if isinstance(request, RemovalAsked):
            last = self._last_before(member, request.since)
            keep = self._guests_of(member)
            seq, cid = (0, None) if last is None else (last.seq, last.cid)
            return Remove(member, seq, cid, request.reason, keep)
        return self._new_roles(request)

    def _require_known(self, request: _AboutMember) -> None:
        former = self.state.authority.former.get(request.member)
        if former is not None and not (isinstance(request, RemovalAsked) and request.since):
            raise UserError(
                f"{self.name_of(request.member)} is no longer a member: it was removed by {self.name_of(former.by)}",
                "to invalidate more of its events: coterie peer remove NAME --since EVENT",
            )
        if former is None and request.member not in self.state.members:
            raise NotFound(f"no member {request.member}", "see: coterie peer list")

    def _new_roles(self, request: RolesAsked) -> SetRoles:
        member = request.member
        if member == self.me:
            raise UserError("a machine cannot change its own roles", "run the command on another admin's machine")
        after = self.state.authority.changes_of(member)
        if len(after) > AFTER_MAX:
            raise UserError(
                "the member's roles have been changed too many times", "remove the member and invite it again"
            )
        tip = self.clock.frontier[member]
        if "admin" in request.roles:
            keep, certificate = frozenset[bytes](), self.inviting.certificate_for(member)
        else:
            keep, certificate = self._guests_of(member), None
        return SetRoles(member, tuple(sorted(request.roles)), tip.seq, tip.cid, after, keep, certificate)

    def _last_before(self, member: PeerId, since: Cid | None) -> Tip | None:
        """Return the member's last event that stays effective: its latest known event, or the one before `since`."""
        if since is None:
            return self.clock.frontier[member]
        event = self.clock.header(since)
        if event is None or event.author != member:
            raise NotFound(f"{since} is not an event of {self.name_of(member)}", "see: coterie clock --json")
        return None if event.prev is None else Tip(event.seq - 1, event.prev)

    def _guests_of(self, member: PeerId) -> frozenset[bytes]:
        invitees = self.state.guests_of(member)
        if len(invitees) > KEEP_MAX:
            raise UserError(
                f"the member invited {len(invitees)} members, but a removal can retain at most {KEEP_MAX}",
                "remove some of them first",
            )
        return invitees

    def _require_effect(self, op: Act) -> None:
        """Raise UserError if the op would have no effect, because its target outranks this peer or is the last
        admin.
        """
        if isinstance(op, NameHeir) or self._changes(op, self._try(op, self.me)):
            return
        if op.member == self.me:
            raise UserError(
                "this machine is the only admin: without it, members could not be invited or removed",
                "add another admin first: coterie invite --role admin --role submit --role work",
            )
        raise self._not_allowed(f"{self.name_of(op.member)} is a higher-ranking admin than this machine", op)

    def _is_able(self, peer: PeerId, op: Remove | SetRoles) -> bool:
        return peer != op.member and self._changes(op, self._try(op, peer))

    def _changes(self, op: Remove | SetRoles, authority: Authority) -> bool:
        if isinstance(op, Remove):
            return op.member in authority.former
        return op.member in authority.members and authority.members[op.member].roles == frozenset(op.roles)

    def _try(self, op: Act, author: PeerId) -> Authority:
        """Return the authority that would result if `author` wrote the op now."""
        tip, last = self.clock.frontier[author], None if isinstance(op, NameHeir) else op.last
        lamport = 1 + max(head.lamport for head in self.clock.heads)
        parents = () if last is None else (last,)
        event = Header(Cid("next"), self.clock.coterie, author, tip.seq + 1, tip.cid, parents, lamport, 0)
        return self.state.authority_with(event, op)

    def _not_allowed(self, message: str, op: Remove | SetRoles | None = None) -> NotAllowed:
        """Build an error whose hint lists the admins that may make the change instead."""
        authority = self.state.authority
        admins = [peer for peer in authority.members if authority.may(peer, "admin") and peer != self.me]
        permitted = [peer for peer in admins if op is None or self._is_able(peer, op)]
        names = ", ".join(sorted(map(self.name_of, permitted)))
        return NotAllowed(
            message,
            f"run the command on one of these machines: {names}" if names else "no other member can do this either",
        )
