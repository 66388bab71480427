"""Creates a coterie or joins one with an invitation. Neither needs a running daemon.

Both write a membership record to the data directory. After a join with a short token, the daemon completes the record
with events from the first member it reaches (see `pending_join`).
"""

import secrets
import socket
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from coterie.app.data_directory import IDENTITY_FILE as IDENTITY_FILE
from coterie.app.data_directory import MEMBERSHIP_FILE as MEMBERSHIP_FILE
from coterie.app.data_directory import STORE_FILE as STORE_FILE
from coterie.app.data_directory import MembershipRecord as MembershipRecord
from coterie.app.data_directory import (
    build_membership,
    build_no_coterie_error,
    instance_lock,
    make_data_dir,
    restrict_data_dir,
    write_membership,
)
from coterie.app.data_directory import read_membership as read_membership
from coterie.app.removal_marker import archive_membership, read_removal_notice
from coterie.node.network.identity_file import load_identity, load_or_create_identity
from coterie.system.wall_clock import format_rfc3339, unix_ms
from coterie_protocols.clock.event import Event
from coterie_protocols.clock.genesis_and_join import EventRef, LongToken, build_join_op, create_entry, create_genesis
from coterie_protocols.clock.op_limits import find_op_error
from coterie_protocols.clock.ops import Certificate, Genesis, Join
from coterie_protocols.errors import BadMessage, UserError
from coterie_protocols.identity import PeerId, SigningKey
from coterie_protocols.membership.invitation import (
    NEVER_EXPIRES_MS,
    SECRET_BYTES,
    Invitation,
    IssuerEntry,
    create_recovery_invitation,
    derive_invite_key,
    extract_token_untrusted,
    invitation_to_text,
)
from coterie_protocols.merkle_clock import MerkleClock
from coterie_protocols.sync.messages import MEMBER_VERSION_MIN, VERSION

NEW_INVITATION_HINT: Final = "ask an admin for a new one: coterie invite"


def init_coterie(
    data_dir: Path, name: str, recovery_secret: bytes | None = None, *, start_over: bool = False
) -> MembershipRecord:
    """Create a coterie called `name`, and this peer's key if it has none. Raise UserError on failure.

    `recovery_secret` is the secret of the optional recovery key. With `start_over`, an existing membership is archived.
    """
    recovery = None if recovery_secret is None else derive_invite_key(recovery_secret).peer_id
    nonce = secrets.token_bytes(16)
    _validate_op(Genesis(name, nonce))
    key = _prepare_data_dir(data_dir, start_over)
    genesis = create_genesis(key, name, nonce, unix_ms(), recovery, VERSION)
    membership = build_membership((genesis,), key, "", (), None, {})
    write_membership(data_dir, membership)
    return membership


def init_coterie_with_recovery_key(
    data_dir: Path, name: str, *, start_over: bool = False
) -> tuple[MembershipRecord, str]:
    """Create a coterie like `init_coterie`, and also return its recovery key, which is not stored anywhere."""
    secret = secrets.token_bytes(SECRET_BYTES)
    membership = init_coterie(data_dir, name, secret, start_over=start_over)
    key, entry = load_identity(data_dir / IDENTITY_FILE), IssuerEntry(membership.coterie, 1)
    return membership, invitation_to_text(create_recovery_invitation(key, membership.coterie, entry, secret, name))


def join(
    data_dir: Path, text: str, name: str | None, labels: tuple[str, ...], slots: int, *, start_over: bool = False
) -> MembershipRecord:
    """Redeem an invitation, creating this peer's key if it has none. Raise UserError on failure."""
    token = read_token(text)
    if not start_over:
        _reject_repeated_join(data_dir, token.certificate)
    _require_unexpired(token.certificate)
    key = _prepare_data_dir(data_dir, start_over)
    requested_name = name or (token.peer_name if isinstance(token, Invitation) else "")
    member = _JoiningPeer(key, requested_name or socket.gethostname().split(".")[0][:64] or "peer", labels, slots)
    membership = (
        member.join_with_invitation(token) if isinstance(token, Invitation) else member.join_with_long_token(token)
    )
    write_membership(data_dir, membership)
    return membership


def require_membership(data_dir: Path) -> None:
    """Raise UserError if no coterie was created or joined in `data_dir`. This does not modify the directory."""
    if not (data_dir / MEMBERSHIP_FILE).exists():
        raise build_no_coterie_error(data_dir)


def _prepare_data_dir(data_dir: Path, start_over: bool) -> SigningKey:
    restrict_data_dir(data_dir)
    make_data_dir(data_dir)
    path = data_dir / IDENTITY_FILE
    has_membership = any((data_dir / name).exists() for name in (IDENTITY_FILE, MEMBERSHIP_FILE, STORE_FILE))
    if read_removal_notice(data_dir) or (start_over and has_membership):
        archive_membership(data_dir)
    if (data_dir / MEMBERSHIP_FILE).exists() and not read_membership(data_dir, load_identity(path)).is_admitted:
        with instance_lock(data_dir):  # a running daemon may be about to be admitted
            (data_dir / MEMBERSHIP_FILE).unlink()
            path.unlink()  # peers may have seen the failed join event, and a key must have only one history
    if (data_dir / STORE_FILE).exists():
        require_membership(data_dir)  # reusing the key would fork the history in that store
    if (data_dir / MEMBERSHIP_FILE).exists():
        raise UserError(
            f"{data_dir} already belongs to a coterie",
            "use another --data-dir, or add --replace to set its history aside and start over",
        )
    return load_or_create_identity(path)


def _reject_repeated_join(data_dir: Path, certificate: Certificate) -> None:
    """Reject an invitation to the current coterie. The user is probably retrying because no member was reachable."""
    if not (data_dir / MEMBERSHIP_FILE).exists() or read_removal_notice(data_dir):
        return
    membership = read_membership(data_dir, load_identity(data_dir / IDENTITY_FILE))
    entry_op = membership.events[-1].ops[0]
    if not membership.is_admitted and isinstance(entry_op, Join) and entry_op.certificate.invite == certificate.invite:
        if entry_op.version < MEMBER_VERSION_MIN:
            return  # members refuse the entry that an outdated release has signed, so it needs a new one
        raise UserError("this machine has already accepted this invitation", "continue with: coterie up")
    if membership.is_admitted and membership.coterie == certificate.coterie:
        raise UserError(
            f"this machine already belongs to {membership.coterie_name}",
            "a recovery key admits only a machine that is not a member yet; for the steps, run: coterie recovery status"
            if certificate.expires_ms == NEVER_EXPIRES_MS
            else "start it with `coterie up`; if it finds no other machine, add one's address to `bootstrap`; "
            "if it was removed, then run: coterie recovery status",
        )


def read_token(text: str) -> Invitation | LongToken:
    """Parse an invitation token. Raise UserError if it is invalid."""
    try:
        return extract_token_untrusted(text)
    except BadMessage as error:
        raise UserError(
            f"invalid invitation: {error}", "paste the complete token from `coterie invite`, or the whole recovery key"
        ) from None


def _require_unexpired(certificate: Certificate) -> None:
    now_ms = unix_ms()
    if now_ms > certificate.expires_ms:
        clock_caveat = f"if this machine's clock ({format_rfc3339(now_ms)}) is correct"
        message = f"the invitation expired at {format_rfc3339(certificate.expires_ms)}"
        hint = f"{clock_caveat}, ask for a new invitation (`coterie invite`), then run `coterie join TOKEN` here"
        raise UserError(message, hint)


def _validate_op(op: Genesis | Join) -> None:
    """Reject names and labels that other members could not decode."""
    if reason := find_op_error(op):
        raise UserError(f"invalid name or labels: {reason}", "use a shorter name, and fewer or shorter labels")


@dataclass(frozen=True, slots=True)
class _JoiningPeer:
    """This peer's identity while it joins with a token."""

    key: SigningKey
    name: str
    labels: tuple[str, ...]
    slots: int

    def join_with_invitation(self, invitation: Invitation) -> MembershipRecord:
        """Build a membership record whose join event depends on events that this peer does not have yet."""
        certificate = invitation.certificate
        contacts: dict[PeerId, tuple[str, ...]] = {certificate.issuer: ()}
        for contact in invitation.contacts:
            contacts[contact.peer] = (*contacts.get(contact.peer, ()), contact.address)
        entry = self._build_join_event(certificate, derive_invite_key(invitation.secret), invitation.entry)
        return replace(
            self._build_membership((entry,), contacts, invitation.name), group_secret=invitation.group_secret
        )

    def join_with_long_token(self, token: LongToken) -> MembershipRecord:
        """Build a complete membership record. A long token contains all ancestors of the join event."""
        certificate = token.certificate
        entries = [
            event.header
            for event in token.events
            if event.header.author == certificate.issuer and event.header.seq == 1
        ]
        if not entries:
            raise UserError("the invitation is incomplete", NEW_INVITATION_HINT)
        events = (*token.events, self._build_join_event(certificate, SigningKey(token.invite_seed), entries[0]))
        _validate_events(events)
        return self._build_membership(events, {certificate.issuer: token.addresses}, "")

    def _build_join_event(self, certificate: Certificate, invite: SigningKey, issuer_entry: EventRef) -> Event:
        join = build_join_op(
            invite,
            certificate,
            joining_peer=self.key.peer_id,
            name=self.name,
            labels=self.labels,
            slots=self.slots,
            version=VERSION,
        )
        _validate_op(join)
        return create_entry(self.key, certificate.coterie, issuer_entry, join, unix_ms())

    def _build_membership(
        self, events: tuple[Event, ...], contacts: dict[PeerId, tuple[str, ...]], name: str
    ) -> MembershipRecord:
        try:
            return build_membership(events, self.key, self.name, self.labels, self.slots, contacts, name)
        except BadMessage:
            raise UserError(
                "the invitation was not issued by an admin", "ask an admin for one: coterie invite"
            ) from None


def _validate_events(events: tuple[Event, ...]) -> None:
    """Validate the events locally, because members would reject an invalid invitation without any feedback."""
    clock = MerkleClock(events[0].cid)
    try:
        for event in events:
            clock.insert(event)
    except BadMessage as error:
        raise UserError(f"invalid invitation: {error}", NEW_INVITATION_HINT) from None
    if len(clock.events) != len(events):
        raise UserError("the invitation is incomplete", NEW_INVITATION_HINT)
