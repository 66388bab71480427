"""Membership commands: removal, role changes, successors, voters, draining and recovery keys."""

import secrets
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final, Literal

import trio

from coterie.cluster.members.lookup import find_member
from coterie.cluster.members.readable_secrets import find_readable_secrets, list_sealed_blobs
from coterie.cluster.members.views import (
    CredentialView,
    DrainView,
    HeirView,
    HeldTaskView,
    InviteView,
    LeavingView,
    ReadableSecretView,
    RecoveryView,
    RemovalView,
    ReplacementView,
    RolesView,
)
from coterie.cluster.members.voters import VotersView, build_voters_view, change_voters
from coterie.cluster.oidc_signers import list_signers
from coterie.cluster.repair.departures import Departures
from coterie.cluster.secrets.given_values import GivenValues
from coterie.cluster.secrets.shared_store import SharedStore
from coterie.formats.humanize import format_names
from coterie.formats.short_names import parse_run_name
from coterie.node.peer.peer import DUPLICATE_IDENTITY_HINT, Peer
from coterie.node.ports.blobs import Blobs
from coterie_protocols.clock.ops import KEYED_ROLES, SERVER_LABEL, SERVER_ROLES, TEMPORARY_LABEL, Role
from coterie_protocols.encoding import Cid, event_cid_from_text_untrusted
from coterie_protocols.errors import BadMessage, NotFound, TryLater, UserError
from coterie_protocols.identity import PeerId, SigningKey
from coterie_protocols.membership.invitation import (
    SECRET_BYTES,
    IssuerEntry,
    create_recovery_invitation,
    derive_invite_key,
    invitation_to_text,
)
from coterie_protocols.privileges import format_privilege_labels
from coterie_protocols.replica.queries.interface import ReplicaQueries
from coterie_protocols.scheduling.claims.workers import is_singleton_task
from coterie_protocols.workflow.secrets.shared_values import SharedRecord

Invite = Callable[[tuple[str, ...], tuple[str, ...], int, float, str], InviteView]
"""Creates an invitation from roles, labels, number of uses, validity in seconds, and the invitee's name."""
RoleChange = Literal["replace", "add", "remove"]
REPLACEMENT_VALID_S: Final = 7 * 86_400.0
DRAIN_ACK_TIMEOUT_S: Final = 10.0
"""How long to wait for a member to acknowledge a drain request."""


@dataclass(frozen=True, slots=True)
class MembershipService:
    """Executes membership commands on behalf of the local peer, whose signing key is `key`."""

    peer: Peer
    blobs: Blobs
    key: SigningKey
    data_dir: Path
    invite: Invite
    describe_credential: Callable[[SharedRecord], CredentialView | None] = lambda _: None
    departures: Departures | None = None

    @property
    def _replica(self) -> ReplicaQueries:
        return self.peer.node

    async def remove(self, name: str, since: str, reason: str) -> RemovalView:
        """Remove a member, invalidating its events from the event or run `since` onward. May raise UserError."""
        member = find_member(self._replica, name, include_former=bool(since))
        if member == self._replica.me:
            raise UserError("cannot remove this machine with this command", "to leave the coterie, run: coterie leave")
        member_name = self._replica.members.get_name(member)
        credentials = self._list_credentials(member, includes_former=True)
        was_signer = member in list_signers(self._replica)
        await self.peer.remove(member, self._find_event(since, member) if since else None, reason)
        exposed, unnamed = await self._list_exposed_secrets(member)
        lost_files = await self.departures.find_lost() if self.departures else None
        return RemovalView(member, member_name, exposed, unnamed, (), was_signer, credentials, lost_files)

    async def _list_exposed_secrets(self, member: PeerId) -> tuple[tuple[ReadableSecretView, ...], int]:
        """Return the secrets that a member could decrypt, and the number of runs whose secrets cannot be named."""
        shared = self._list_shared_secrets(member)
        names = {peer: self._replica.members.get_name(peer) for peer in self._replica.log.frontier}
        sealed_blobs = await list_sealed_blobs(self._replica)
        readable, unnamed = await trio.to_thread.run_sync(
            find_readable_secrets, member, sealed_blobs, self.blobs, self.key, names, abandon_on_cancel=True
        )
        shared_names = {(secret.name, secret.environment) for secret in shared}
        local = (secret for secret in readable if (secret.name, secret.environment) not in shared_names)
        return (*shared, *local), unnamed

    def _list_credentials(self, member: PeerId, *, includes_former: bool = False) -> tuple[CredentialView, ...]:
        """Return the shared credentials that a member gets, and optionally all that were ever encrypted for it."""
        values = GivenValues(self.peer.node, self.key)
        records = [record for record in values.list_secrets() if member in values.list_readers(record)]
        if includes_former:
            records += values.list_readable_by(member)
        return tuple(dict.fromkeys(filter(None, map(self.describe_credential, records))))

    def _list_shared_secrets(self, member: PeerId) -> list[ReadableSecretView]:
        store = SharedStore(self._replica, self.key)
        get_name = store.namesakes.get_repository_name  # another repository may have the recorded name by now
        records = [replace(record, repository_name=get_name(record)) for record in store.list_readable_by(member)]
        return [
            ReadableSecretView(
                record.name,
                record.environment,
                (f"shared for {record.repository_name}" if record.repository_name else "shared",),
                is_shared=True,
                is_removed=not record.content or store.namesakes.is_orphaned(record),
            )
            for record in sorted(records, key=lambda record: (record.name, record.environment, record.repository_name))
        ]

    async def replace(self, name: str, since: str, reason: str) -> ReplacementView:
        """Remove a member, and invite a replacement with the same name, roles and labels. May raise UserError."""
        member = find_member(self._replica, name)
        record, member_name = self._replica.members[member], self._replica.members.get_name(member)
        is_awaited = member in self._replica.members.find_invited_servers()
        is_server = is_awaited or record.roles == SERVER_ROLES
        labels = self._replica.members.get_invited_labels(member) + (SERVER_LABEL,) * is_server
        labels += (TEMPORARY_LABEL, *format_privilege_labels(record.privileges)) * record.is_temporary
        invitation = self.invite(tuple(sorted(record.roles - KEYED_ROLES)), labels, 1, REPLACEMENT_VALID_S, member_name)
        removal = await self.remove(member, since, reason or "replaced by another machine")
        roles_to_set = tuple(sorted(record.roles)) if record.roles & KEYED_ROLES and not is_server else ()
        return ReplacementView(invitation.token, invitation.expires_at, removal, roles_to_set)

    async def set_roles(self, name: str, roles: Collection[Role], change: RoleChange = "replace") -> RolesView:
        """Change the roles of a member. May raise UserError."""
        member = find_member(self._replica, name)
        previous_roles = self._replica.members[member].roles
        was_signer = member in list_signers(self._replica)
        previous = self._list_credentials(member)
        exposed = self._list_credentials(member, includes_former=True)
        await self.peer.set_roles(member, _apply_change(previous_roles, change, frozenset(roles)))
        current_roles = self._replica.members[member].roles
        lost_roles = previous_roles - current_roles - {"observe"}
        credentials = exposed if "server" in lost_roles else previous
        can_invite = "admin" in current_roles and (
            self._replica.coterie.is_valid_issuer(member) or self._replica.coterie.get_issuer_key() is not None
        )
        name = self._replica.members.get_name(member)
        return RolesView(
            member,
            name,
            tuple(sorted(current_roles)),
            can_invite,
            (),
            was_signer and "admin" not in current_roles,
            credentials=tuple(item for item in credentials if item not in self._list_credentials(member)),
            lost_roles=tuple(sorted(lost_roles)),
        )

    async def name_successor(self, name: str) -> HeirView:
        """Make another admin the successor, which ranks directly after this peer. May raise UserError."""
        member = find_member(self._replica, name)
        await self.peer.set_successor(member)
        return HeirView(member, self._replica.members.get_name(member))

    def list_voters(self) -> VotersView:
        """Return the voters and whether they have a quorum."""
        return build_voters_view(self._replica)

    async def set_voters(self, names: Sequence[str], force: bool) -> VotersView:
        """Name the voters, or choose the default if `names` is empty. May raise UserError."""
        return await change_voters(
            self.peer, tuple(dict.fromkeys(find_member(self._replica, name) for name in names)), force=force
        )

    def get_warning(self) -> str:
        """Return the warning that every command shows while another machine uses this key, or an empty string."""
        if not (machine := self._replica.local.duplicate_identity):
            return ""
        return (
            f"another machine is using this machine's key: {machine}; neither claims new tasks. "
            f"{DUPLICATE_IDENTITY_HINT}"
        )

    async def drain(self, name: str, on: bool, keep: bool) -> DrainView:
        """Start or stop draining a member, or this machine if `name` is empty. May raise UserError."""
        member = find_member(self._replica, name) if name else self._replica.me
        with self.peer.node.changes.watch() as changes, trio.move_on_after(DRAIN_ACK_TIMEOUT_S):
            await self.peer.drain(member, on=on, keep=keep)
            while self._replica.capacity.is_draining(member) != on:
                await anext(changes)
        if self._replica.capacity.is_draining(member) != on:
            member_name = self._replica.members.get_name(member)
            raise TryLater(
                f"{member_name} did not acknowledge the request",
                "see: coterie peer list",
            )
        return self.get_drain_status(member)

    def get_drain_status(self, name: str) -> DrainView:
        """Return the drain state and unfinished claims of a member, or of this machine if `name` is empty."""
        member = find_member(self._replica, name) if name else self._replica.me
        tasks = [
            (run.id, task)
            for run in self._replica.runs.unfinished
            for task in run.specs
            if (state := self._replica.runs.get_task_state(run, task)).phase == "claimed"
            and state.claim is not None
            and state.claim.author == member
        ]
        # A job in its grace period can outlive its run.
        tasks += [(claim.op.run, claim.op.task) for claim in self._replica.capacity.list_held_claims(member)]
        held = tuple(
            HeldTaskView(run_id, found.submission.op.workflow, task)
            for run_id, task in dict.fromkeys(tasks)
            if (found := self._replica.runs.get(run_id)) is not None
            and found.submission is not None
            and not is_singleton_task(found.submission.op)
        )
        is_draining = self._replica.capacity.is_draining(member)
        return DrainView(member, self._replica.members.get_name(member), is_draining, held)

    async def make_recovery_key(self) -> RecoveryView:
        """Create an invitation that restores admin access if all admins are lost. May raise UserError."""
        secret = secrets.token_bytes(SECRET_BYTES)
        await self.peer.create_recovery_key(derive_invite_key(secret).peer_id)
        key, entry = self._replica.coterie.get_issuer_key(), self._replica.coterie.get_issuer_lineage()[-1]
        assert key is not None, "the replica rejects recovery keys from peers that cannot invite"
        issuer = IssuerEntry(entry.cid, entry.header.lamport)
        name = self._replica.coterie.name
        return RecoveryView(
            invitation_to_text(create_recovery_invitation(key, self._replica.coterie.id, issuer, secret, name))
        )

    async def leave(self, reason: str) -> LeavingView:
        """Remove this machine from the coterie. The caller must then call `shut_down`. May raise UserError."""
        was_signer = self._replica.me in list_signers(self._replica)
        credentials = self._list_credentials(self._replica.me, includes_former=True)
        exposed, unnamed = await self._list_exposed_secrets(self._replica.me)
        await self.peer.remove(self._replica.me, None, reason)
        return LeavingView(self._replica.coterie.name, str(self.data_dir), was_signer, credentials, exposed, unnamed)

    async def shut_down(self) -> None:
        """Stop participating in the coterie. Call this after the response to `leave` has been sent."""
        self.peer.removed.set()

    def _find_event(self, text: str, member: PeerId) -> Cid:
        """Resolve an event ID, or resolve a run ID to the member's first event in that run."""
        try:
            return event_cid_from_text_untrusted(text)
        except BadMessage:
            runs = [] if parse_run_name(text) else self._replica.runs.find(text)
        if len(runs) != 1:
            raise NotFound(f"event or run {text!r} not found", "see: coterie list")
        run = runs[0]
        submitted = [run.submission.header] if run.submission is not None else []
        claimed = [claim.header for task in run.specs for claim in run.get_claims(task)]
        member_headers = [header for header in (*submitted, *claimed) if header.author == member]
        if not member_headers:
            raise NotFound(
                f"{self._replica.members.get_name(member)} did not submit or claim anything in run {run.id}",
                "specify another run",
            )
        return min(member_headers, key=lambda header: header.seq).cid


def _apply_change(current: frozenset[Role], change: RoleChange, roles: frozenset[Role]) -> frozenset[Role]:
    if change == "replace":
        return roles
    if change == "add":
        return current | roles
    remaining = current - roles
    if "server" in remaining and (implied := roles & SERVER_ROLES):
        raise UserError(f"the role server includes {format_names(sorted(implied))}", "remove server too")
    return remaining or frozenset({"observe"})
