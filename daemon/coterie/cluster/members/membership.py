"""Removes members, changes their roles, names heirs, lets machines drain, and makes recovery keys, as the user asks."""

import secrets
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import trio

from coterie.cluster.members.older_releases import OlderReleases
from coterie.cluster.members.readable_secrets import readable_secrets, sealed_in
from coterie.cluster.members.views import (
    DrainView,
    HeirView,
    HeldTaskView,
    LeavingView,
    RecoveryView,
    RemovalView,
    ReplacementView,
    RolesView,
)
from coterie.cluster.views import InviteView
from coterie.peer.peer import TWIN_HINT, Peer
from coterie.ports.blobs import Blobs
from coterie_protocols.clock.ops import Role
from coterie_protocols.encoding import Cid, event_cid_from_text_untrusted
from coterie_protocols.errors import BadMessage, NotFound, TryLater, UserError
from coterie_protocols.identity import PeerId, SigningKey
from coterie_protocols.membership.invitation import (
    SECRET_BYTES,
    IssuerEntry,
    invitation_to_text,
    invite_key,
    recovery_invitation,
)
from coterie_protocols.replica.replica import Replica
from coterie_protocols.scheduling.workers import is_duty

Invite = Callable[[tuple[str, ...], tuple[str, ...], int, float, str], InviteView]
"""Makes a token, by roles, labels, uses, validity in seconds, and the newcomer's name."""
REPLACED_WITHIN_S: Final = 7 * 86_400.0
HEEDED_S_MAX: Final = 10.0
"""The time for a member to show that it heeds an admin."""
ID_CHARS_MIN = 6
"""The end of a peer's id names it from so many characters on."""


@dataclass(frozen=True, slots=True)
class Membership:
    """Speaks for the peer whose key is `key`."""

    peer: Peer
    blobs: Blobs
    key: SigningKey
    data_dir: Path
    invite: Invite
    older_releases: OlderReleases

    @property
    def _replica(self) -> Replica:
        return self.peer.replica

    async def remove(self, name: str, since: str, reason: str) -> RemovalView:
        """Removes a member; from the event or run `since` on nothing of it counts. Raises UserError."""
        member = self._find(name, also_former=bool(since))
        if member == self._replica.me:
            raise UserError("this is the machine itself", "to go: coterie leave")
        called = self._replica.members.name_of(member)
        await self.peer.remove(member, self._event(since, member) if since else None, reason)
        names = {peer: self._replica.members.name_of(peer) for peer in self._replica.log.frontier}
        places = await sealed_in(self._replica)
        readable, unnamed = await trio.to_thread.run_sync(
            readable_secrets, member, places, self.blobs, self.key, names, abandon_on_cancel=True
        )
        return RemovalView(member, called, readable, unnamed, self._unaware())

    async def replace(self, name: str, since: str, reason: str) -> ReplacementView:
        """Removes a member, and invites another machine to its place. Raises UserError."""
        member = self._find(name)
        known, called = self._replica.members[member], self._replica.members.name_of(member)
        labels = self._replica.members.invited_labels(member)
        invited = self.invite(tuple(sorted(known.roles)), labels, 1, REPLACED_WITHIN_S, called)
        removal = await self.remove(member, since, reason or "another machine takes its place")
        return ReplacementView(invited.token, invited.expires_at, removal)

    async def set_roles(self, name: str, roles: Collection[Role]) -> RolesView:
        """Gives a member these roles and no others. Raises UserError."""
        member = self._find(name)
        await self.peer.set_roles(member, frozenset(roles))
        now = self._replica.members[member].roles
        invites = "admin" in now and (
            self._replica.coterie.accepts_invitations_of(member) or self._replica.coterie.inviting_key() is not None
        )
        return RolesView(member, self._replica.members.name_of(member), tuple(sorted(now)), invites, self._unaware())

    async def name_heir(self, name: str) -> HeirView:
        """Names the admin that comes right behind this one. Raises UserError."""
        member = self._find(name)
        await self.peer.name_heir(member)
        return HeirView(member, self._replica.members.name_of(member))

    def warning(self) -> str:
        """Warns of a machine with the same key, as each command here should."""
        if not (machine := self._replica.local.duplicate_identity):
            return ""
        return f"another machine has the key of this one: {machine}; both take nothing new. {TWIN_HINT}"

    async def drain(self, name: str, on: bool, keep: bool) -> DrainView:
        """Has a member, or with "" this machine, take nothing new, or work again. Raises UserError."""
        member = self._find(name) if name else self._replica.me
        with self.peer.changes.watch() as changes, trio.move_on_after(HEEDED_S_MAX):
            await self.peer.drain(member, on=on, keep=keep)
            while self._replica.capacity.is_draining(member) != on:
                await anext(changes)
        if self._replica.capacity.is_draining(member) != on:
            called = self._replica.members.name_of(member)
            raise TryLater(f"{called} does not heed this: it may run an older release", "see: coterie peer list")
        return self.held_by(member)

    def held_by(self, name: str) -> DrainView:
        """Lists what a member, or with "" this machine, has claimed and not ended yet."""
        member = self._find(name) if name else self._replica.me
        held = tuple(
            HeldTaskView(run.id, run.submission.op.workflow, task)
            for run in self._replica.runs.unfinished
            if run.submission is not None and not is_duty(run.submission.op)
            for task in run.specs
            if (standing := self._replica.runs.task_state(run, task)).phase == "claimed"
            and standing.claim is not None
            and standing.claim.author == member
        )
        drains = self._replica.capacity.is_draining(member)
        return DrainView(member, self._replica.members.name_of(member), drains, held)

    async def make_recovery_key(self) -> RecoveryView:
        """Makes an invitation for the day when all admins are lost. Raises UserError."""
        secret = secrets.token_bytes(SECRET_BYTES)
        await self.peer.make_recovery_key(invite_key(secret).peer_id)
        key, entry = self._replica.coterie.inviting_key(), self._replica.coterie.inviting_lineage()[-1]
        assert key is not None, "the replica refuses it to those who cannot invite"
        place = IssuerEntry(entry.cid, entry.header.lamport)
        name = self._replica.coterie.name
        return RecoveryView(invitation_to_text(recovery_invitation(key, self._replica.coterie.id, place, secret, name)))

    async def leave(self, reason: str) -> LeavingView:
        """Ends this machine's own membership; `go` is to follow. Raises UserError."""
        await self.peer.remove(self._replica.me, None, reason)
        return LeavingView(self._replica.coterie.name, str(self.data_dir))

    async def go(self) -> None:
        """Ends the daemon's work, now that the user has the answer."""
        self.peer.removed.set()

    def _find(self, text: str, *, also_former: bool = False) -> PeerId:
        """A member by its name, its id, or the end of that."""
        members, former = self._replica.members, self._replica.members.former
        found = self._called(text, (*members, *(former if also_former else ())))
        if len(found) == 1:
            return found[0]
        if found:
            raise NotFound(f"{len(found)} members are called {text!r}", f"give the id of one: {' or '.join(found)}")
        if gone := self._called(text, tuple(former)):
            last = max((former[peer] for peer in gone), key=lambda each: each.time_ms)
            how = "it left" if last.by == last.member.peer else f"{self._replica.members.name_of(last.by)} removed it"
            raise NotFound(f"{text} is no member any more: {how}", "see: coterie peer list --all")
        raise NotFound(f"no member is called {text!r}", "see: coterie peer list")

    def _called(self, text: str, among: Sequence[PeerId]) -> list[PeerId]:
        ending = text.removeprefix("…")
        return [peer for peer in among if text in (peer, self._replica.members.name_of(peer))] or [
            peer for peer in among if len(ending) >= ID_CHARS_MIN and peer.endswith(ending)
        ]

    def _event(self, text: str, member: PeerId) -> Cid:
        """The event of that id; or of a run, the first one by the member."""
        try:
            return event_cid_from_text_untrusted(text)
        except BadMessage:
            runs = self._replica.runs.find(text)
        if len(runs) != 1:
            raise NotFound(f"no event or run {text!r}", "see: coterie workflow list")
        run = runs[0]
        submitted = [run.submission.header] if run.submission is not None else []
        claimed = [claim.header for task in run.specs for claim in run.claims(task)]
        mine = [header for header in (*submitted, *claimed) if header.author == member]
        if not mine:
            raise NotFound(
                f"{self._replica.members.name_of(member)} had no part in the run {run.id}", "name another one"
            )
        return min(mine, key=lambda header: header.seq).cid

    def _unaware(self) -> tuple[str, ...]:
        """The names of the members that will not heed this."""
        return tuple(sorted(self._replica.members.name_of(peer) for peer in self.older_releases.members()))
