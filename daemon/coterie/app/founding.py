"""Creates a coterie or joins one with an invitation. Neither needs a running daemon.

Both write a membership record to the data directory. After a join with a short token, the daemon completes the record
with events from the first member it reaches (see `pending_join`).
"""

import secrets
import socket
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from coterie.app.data_directory import FOUNDING_FILE as FOUNDING_FILE
from coterie.app.data_directory import IDENTITY_FILE as IDENTITY_FILE
from coterie.app.data_directory import STORE_FILE as STORE_FILE
from coterie.app.data_directory import Founding as Founding
from coterie.app.data_directory import founding_of, instance_lock, nothing_here, write_founding
from coterie.app.data_directory import read_founding as read_founding
from coterie.app.ended_membership import removal_of, set_aside
from coterie.network.identity_file import load_or_create_identity
from coterie.system.disk import make_private_dir
from coterie.system.wall_clock import rfc3339, unix_ms
from coterie_protocols.clock.entering import LongToken, Placed, enter_coterie, found_coterie, join_op
from coterie_protocols.clock.event import Event
from coterie_protocols.clock.op_limits import objection
from coterie_protocols.clock.ops import Certificate, Genesis, Join
from coterie_protocols.errors import BadMessage, UserError
from coterie_protocols.identity import PeerId, SigningKey
from coterie_protocols.membership.invitation import (
    SECRET_BYTES,
    Invitation,
    IssuerEntry,
    invitation_to_text,
    invite_key,
    pasted_token_untrusted,
    recovery_invitation,
)
from coterie_protocols.merkle_clock import MerkleClock

NEW_ONE: Final = "ask an admin for a new one: coterie invite"


def found(data_dir: Path, name: str, recovery_secret: bytes | None = None) -> Founding:
    """Create a coterie called `name`, and this peer's key if it has none. Raise UserError on failure.

    `recovery_secret` is the secret of the optional recovery key.
    """
    recovery = None if recovery_secret is None else invite_key(recovery_secret).peer_id
    nonce = secrets.token_bytes(16)
    _require_acceptable(Genesis(name, nonce))
    key = _prepare(data_dir)
    genesis = found_coterie(key, name, nonce, unix_ms(), recovery)
    membership = founding_of((genesis,), key, "", (), None, {})
    write_founding(data_dir, membership)
    return membership


def found_with_recovery_key(data_dir: Path, name: str) -> tuple[Founding, str]:
    """Create a coterie like `init_coterie`, and also return its recovery key, which is not stored anywhere."""
    secret = secrets.token_bytes(SECRET_BYTES)
    membership = found(data_dir, name, secret)
    key, entry = load_or_create_identity(data_dir / IDENTITY_FILE), IssuerEntry(membership.coterie, 1)
    return membership, invitation_to_text(recovery_invitation(key, membership.coterie, entry, secret, name))


def join(data_dir: Path, text: str, name: str | None, labels: tuple[str, ...], slots: int) -> Founding:
    """Redeem an invitation, creating this peer's key if it has none. Raise UserError on failure."""
    token = read_token(text)
    _require_other(data_dir, token.certificate)
    _require_unexpired(token.certificate)
    key = _prepare(data_dir)
    requested_name = name or (token.newcomer if isinstance(token, Invitation) else "")
    member = _NewMember(key, requested_name or socket.gethostname().split(".")[0][:64] or "peer", labels, slots)
    membership = member.invited(token) if isinstance(token, Invitation) else member.joined(token)
    write_founding(data_dir, membership)
    return membership


def require_founding(data_dir: Path) -> None:
    """Raise UserError if no coterie was created or joined in `data_dir`. This does not modify the directory."""
    if not (data_dir / FOUNDING_FILE).exists():
        raise nothing_here(data_dir)


def _prepare(data_dir: Path) -> SigningKey:
    make_private_dir(data_dir)
    path = data_dir / IDENTITY_FILE
    if removal_of(data_dir):
        set_aside(data_dir)
    if (data_dir / FOUNDING_FILE).exists() and not read_founding(data_dir, load_or_create_identity(path)).is_let_in:
        with instance_lock(data_dir):  # a running daemon may be about to be admitted
            (data_dir / FOUNDING_FILE).unlink()
            path.unlink()  # peers may have seen the failed join event, and a key must have only one history
    # A store without a membership record also counts: reusing the key would fork the history in that store.
    if (data_dir / FOUNDING_FILE).exists() or (data_dir / STORE_FILE).exists():
        raise UserError(
            f"{data_dir} already belongs to a coterie", "use another --data-dir, or delete this one to start over"
        )
    return load_or_create_identity(path)


def _require_other(data_dir: Path, certificate: Certificate) -> None:
    """Reject an invitation to the current coterie. The user is probably retrying because no member was reachable."""
    if not (data_dir / FOUNDING_FILE).exists() or removal_of(data_dir):
        return
    membership = read_founding(data_dir, load_or_create_identity(data_dir / IDENTITY_FILE))
    entry_op = membership.events[-1].ops[0]
    if not membership.is_let_in and isinstance(entry_op, Join) and entry_op.certificate.invite == certificate.invite:
        raise UserError("this machine has already accepted this invitation", "continue with: coterie up")
    if membership.is_let_in and membership.coterie == certificate.coterie:
        raise UserError(
            f"this machine already belongs to {membership.coterie_name}",
            "start it with `coterie up`; if it finds no members, add a member's address to `bootstrap`",
        )


def read_token(text: str) -> Invitation | LongToken:
    """Parse an invitation token. Raise UserError if it is invalid."""
    try:
        return pasted_token_untrusted(text)
    except BadMessage as error:
        raise UserError(
            f"invalid invitation: {error}", "paste the complete token printed by `coterie invite`"
        ) from None


def _require_unexpired(certificate: Certificate) -> None:
    now_ms = unix_ms()
    if now_ms > certificate.expires_ms:
        clock_caveat = f"if this machine's clock ({rfc3339(now_ms)}) is correct"
        message = f"the invitation expired at {rfc3339(certificate.expires_ms)}"
        raise UserError(message, f"{clock_caveat}, ask for a new invitation: coterie invite")


def _require_acceptable(op: Genesis | Join) -> None:
    """Reject names and labels that other members could not decode."""
    if reason := objection(op):
        raise UserError(f"invalid name or labels: {reason}", "use a shorter name, and fewer or shorter labels")


@dataclass(frozen=True, slots=True)
class _NewMember:
    """This peer's identity while it joins with a token."""

    key: SigningKey
    name: str
    labels: tuple[str, ...]
    slots: int

    def invited(self, invitation: Invitation) -> Founding:
        """Build a membership record whose join event depends on events that this peer does not have yet."""
        certificate = invitation.certificate
        contacts: dict[PeerId, tuple[str, ...]] = {certificate.issuer: ()}
        for contact in invitation.contacts:
            contacts[contact.peer] = (*contacts.get(contact.peer, ()), contact.address)
        entry = self._entry(certificate, invite_key(invitation.secret), invitation.entry)
        return replace(self._founding((entry,), contacts, invitation.name), group_secret=invitation.group_secret)

    def joined(self, token: LongToken) -> Founding:
        """Build a complete membership record. A long token contains all ancestors of the join event."""
        certificate = token.certificate
        entries = [
            event.header
            for event in token.events
            if event.header.author == certificate.issuer and event.header.seq == 1
        ]
        if not entries:
            raise UserError("the invitation is incomplete", NEW_ONE)
        events = (*token.events, self._entry(certificate, SigningKey(token.invite_seed), entries[0]))
        _check(events)
        return self._founding(events, {certificate.issuer: token.addresses}, "")

    def _entry(self, certificate: Certificate, invite: SigningKey, issuer_entry: Placed) -> Event:
        join = join_op(
            invite, certificate, newcomer=self.key.peer_id, name=self.name, labels=self.labels, slots=self.slots
        )
        _require_acceptable(join)
        return enter_coterie(self.key, certificate.coterie, issuer_entry, join, unix_ms())

    def _founding(self, events: tuple[Event, ...], contacts: dict[PeerId, tuple[str, ...]], name: str) -> Founding:
        try:
            return founding_of(events, self.key, self.name, self.labels, self.slots, contacts, name)
        except BadMessage:
            raise UserError(
                "the invitation was not issued by an admin", "ask an admin for one: coterie invite"
            ) from None


def _check(events: tuple[Event, ...]) -> None:
    """Validate the events locally, because members would reject an invalid invitation without any feedback."""
    clock = MerkleClock(events[0].cid)
    try:
        for event in events:
            clock.insert(event)
    except BadMessage as error:
        raise UserError(f"invalid invitation: {error}", NEW_ONE) from None
    if len(clock.events) != len(events):
        raise UserError("the invitation is incomplete", NEW_ONE)
