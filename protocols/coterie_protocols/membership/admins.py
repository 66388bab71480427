"""Conflict resolution for admin ops, such as two admins removing or demoting each other.

Admins are evaluated in order of rank. All ops of higher-ranking admins about a peer are applied before that peer's own
ops are considered. Anything that a former admin writes therefore has no effect, whatever timestamps it uses. An admin
can change any peer except the admins that outrank it.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace

from coterie_protocols.clock.event import Header
from coterie_protocols.clock.ops import Act, Genesis, NameHeir, RecoveryKey, Remove, Role, SetRoles, kept_name
from coterie_protocols.identity import PeerId
from coterie_protocols.membership.entries import FOUNDER_ROLES, Entry
from coterie_protocols.membership.recovery import Recovered
from coterie_protocols.membership.seniority import by_seniority
from coterie_protocols.membership.standing import NOTHING, Logs, Said, Standing, last_before, last_words

Standings = dict[PeerId, Standing]
Ending = Said[Remove | SetRoles]


def standings(
    entries: Mapping[PeerId, Sequence[Entry]],
    owners: Mapping[PeerId, PeerId],
    admin_ops: Sequence[tuple[Header, Act]],
    logs: Logs,
    recovery: Sequence[tuple[Header, RecoveryKey]] = (),
) -> Standings:
    """Return the role history of each peer whose roles differ from those granted by its invitations.

    `admin_ops` and `recovery` must be sorted by (Lamport time, CID). `owners` maps secondary keys, which have no role
    history, to their members.
    """
    if not admin_ops:
        return {}
    histories = _Admins(entries, owners, admin_ops, logs, recovery).all()
    if not any("admin" in history.now() for history in histories.values()):
        departures = [(_leave(history), peer) for peer, history in histories.items() if _only_left(peer, history)]
        histories = _Admins(entries, owners, admin_ops, logs, recovery, stays=max(departures)[1]).all()
    return {peer: history for peer, history in histories.items() if not history.is_plain}


def _only_left(peer: PeerId, history: Standing) -> bool:
    """Return whether the peer would still be an admin if it had not removed itself."""
    return "admin" in history.if_it_stayed() and all(action.header.author == peer for action in history.removals)


def _leave(history: Standing) -> tuple[int, str]:
    assert history.end is not None, "the peer has left"
    return history.end.header.lamport, history.end.header.cid


class _Admins:
    """A single evaluation of all admins. Self-removals of `last_admin` are ignored, so that an admin remains."""

    def __init__(
        self,
        entries: Mapping[PeerId, Sequence[Entry]],
        owners: Mapping[PeerId, PeerId],
        admin_ops: Sequence[tuple[Header, Act]],
        logs: Logs,
        recovery: Sequence[tuple[Header, RecoveryKey]],
        stays: PeerId | None = None,
    ) -> None:
        self._entries = entries
        self._owners = owners
        self._order = by_seniority(entries, owners)
        self._logs = logs
        self._stays = stays
        self._acts: dict[PeerId, list[tuple[Header, Act]]] = {}
        self._about: dict[PeerId, list[Ending]] = {}
        self._admins: Standings = {}
        self._ends: dict[PeerId, list[Ending]] = {}
        self._late: dict[PeerId, Ending] = {}
        self._passed = set[PeerId]()
        self._recovered = Recovered(entries, owners, recovery, logs)
        for header, op in admin_ops:
            self._acts.setdefault(header.author, []).append((header, op))

    def all(self) -> Standings:
        """Return the role history of every peer."""
        for peer in self._order:
            self._take_turn(peer)
        return {peer: self._admins.get(peer) or self._standing(peer) for peer in self._order}

    def _take_turn(self, peer: PeerId) -> None:
        """Evaluate the peers that joined with `peer`'s recovery keys, then `peer`, each followed by its successor."""
        stack, expanded = [peer], set[PeerId]()
        while stack:
            current = stack[-1]
            if current in self._order and current not in self._passed and current not in expanded:
                expanded.add(current)
                stack += reversed(self._recovered.of(current, self._standing))
                continue
            stack.pop()
            if current in self._order and current not in self._passed:
                self._passed.add(current)
                if successor := self._hear(current):
                    stack.append(successor)

    def _hear(self, peer: PeerId) -> PeerId | None:
        """Apply the ops that a peer wrote as an admin, and return its successor, if any."""
        history = self._standing(peer)
        if history.late:
            self._late[peer] = history.late
        if not history.was_admin:
            return None
        successor, history = None, replace(history, leads=True)
        self._admins[peer] = history
        self._ends[peer] = _ends_in(history)  # final: peers evaluated later cannot add revocations
        for header, op in self._acts.get(peer, ()):
            if "admin" not in history.at(header):
                continue
            if isinstance(op, NameHeir):
                successor = op.member
            elif op.member not in self._admins and self._is_sound(header, op):
                self._about.setdefault(op.member, []).append(Said(header, op))
        return successor

    def _is_sound(self, header: Header, op: Remove | SetRoles) -> bool:
        last = last_before(header, op)
        return last is None or self._logs.is_tip_of(last, op.member)

    def _standing(self, peer: PeerId) -> Standing:
        """Return the peer's role history according to the ops applied so far."""
        entries = self._entries[peer]
        revocations = [self._objection(entry) for entry in entries]
        valid_entries = [entry for entry, revocation in zip(entries, revocations, strict=True) if revocation is None]
        return self._said_of(peer, _roles_by(valid_entries or entries), None if valid_entries else revocations[0])

    def _said_of(
        self, peer: PeerId, invited_roles: frozenset[Role] = NOTHING, revoked_by: Ending | None = None
    ) -> Standing:
        """Return the role history of a peer whose invitations grant `invited_roles`.

        A self-removal is included unless another admin had already removed the peer.
        """
        actions = self._about.get(peer, ())
        removals = tuple(Said(action.header, action.op) for action in actions if isinstance(action.op, Remove))
        changes = tuple(Said(action.header, action.op) for action in actions if isinstance(action.op, SetRoles))
        history = Standing(invited_roles, removals, changes, self._logs, revoked_by)
        self_removals = [action for action in self._leaves(peer) if history.counts(action.header)]
        return replace(history, removals=(*removals, *self_removals)) if self_removals else history

    def _leaves(self, peer: PeerId) -> Iterator[Said[Remove]]:
        for header, op in self._acts.get(peer, ()) if peer != self._stays else ():
            if isinstance(op, Remove) and op.member == peer:
                yield Said(header, op)

    def _objection(self, entry: Entry) -> Ending | None:
        """Return the op that invalidates an entry, or None if the entry is valid.

        An entry is invalid if its invitation was revoked or its issuer may not invite. If the issuer has not been
        evaluated yet, which can happen for a successor, check the chain of entries that leads to the issuer in the same
        way.
        """
        header, op = entry
        while not isinstance(op, Genesis):
            issuer = self._owners.get(op.certificate.issuer, op.certificate.issuer)
            for revocation in self._ends_of(issuer):
                if kept_name(header.cid) not in revocation.op.keep and not self._recovered.outlasts(
                    op, issuer, revocation.header
                ):
                    return revocation
            if issuer in self._admins:
                return None
            if issuer in self._passed or (issuer != op.certificate.issuer and not self._is_promoted(issuer)):
                return self._late.get(issuer) or Said(header, Remove(header.author, 0, None))
            header, op = self._order[issuer]
        return None

    def _is_promoted(self, peer: PeerId) -> bool:
        """Return whether a higher-ranking admin has promoted the peer to admin."""
        return any(
            isinstance(action.op, SetRoles) and "admin" in action.op.roles for action in self._about.get(peer, ())
        )

    def _ends_of(self, issuer: PeerId) -> list[Ending]:
        """Return the ops known so far that revoke an admin's invitations."""
        revocations = self._ends.get(issuer)
        return _ends_in(self._said_of(issuer)) if revocations is None else revocations


def _ends_in(history: Standing) -> list[Ending]:
    """Return the removals of an admin, and the role changes that demote it and have not been superseded."""
    return [*history.removals, *(action for action in last_words(history.changes) if "admin" not in action.op.roles)]


def _roles_by(entries: Sequence[Entry]) -> frozenset[Role]:
    roles = frozenset[Role]()
    for _, op in entries:
        roles |= FOUNDER_ROLES if isinstance(op, Genesis) else frozenset(op.certificate.roles)
    return roles
