"""Replaces this machine's key when another machine has the same key, after cloning a disk or restoring a backup.

The machine joins as a new member, which requires an invitation from an admin. If the machine is an admin, its old key
can issue that invitation.
"""

import secrets
from contextlib import closing
from pathlib import Path
from typing import Final

from coterie.app.data_directory import IDENTITY_FILE, STORE_FILE, MembershipRecord, instance_lock, read_membership
from coterie.app.init_and_join import join, read_token, require_membership
from coterie.app.removal_marker import archive_membership, read_removal_notice
from coterie.node.network.identity_file import load_identity
from coterie.node.store.sqlite import SqliteStore
from coterie.system.wall_clock import unix_ms
from coterie_protocols.clock.genesis_and_join import issue_certificate
from coterie_protocols.errors import LOST_ADMIN_HINT, UserError
from coterie_protocols.identity import PeerId, SigningKey
from coterie_protocols.membership.invitation import (
    CONTACTS_MAX,
    ROLE_BITS,
    SECRET_BYTES,
    Invitation,
    IssuerEntry,
    MemberContact,
    derive_invite_key,
    invitation_to_text,
)

INVITATION_TTL_MS: Final = 86_400_000


def renew_key(data_dir: Path, text: str, name: str | None, labels: tuple[str, ...], slots: int) -> MembershipRecord:
    """Rejoin with a new key, using the invitation `text` or, if it is empty, one issued by the old key.

    Raise UserError on failure.
    """
    require_membership(data_dir)
    key = load_identity(data_dir / IDENTITY_FILE)
    old_membership = read_membership(data_dir, key)
    if not text and (notice := read_removal_notice(data_dir)):
        raise UserError(
            notice, "its old key can no longer issue invitations; get a new token, then run: coterie join TOKEN"
        )
    if not text and "admin" not in old_membership.roles:
        raise UserError(
            "this machine did not join as an admin, so its old key cannot invite the new one",
            f"run `coterie invite` on an admin's machine, then `coterie peer renew TOKEN` here; {LOST_ADMIN_HINT}",
        )
    with instance_lock(data_dir):
        token = text or _issue_self_invitation(key, old_membership, data_dir)
    if read_token(token).certificate.coterie != old_membership.coterie:
        raise UserError(
            "the invitation is for another coterie",
            f"run `coterie invite` on a machine in {old_membership.coterie_name}",
        )
    archive_membership(data_dir)
    return join(data_dir, token, name, labels, slots)


def _issue_self_invitation(key: SigningKey, old_membership: MembershipRecord, data_dir: Path) -> str:
    """Issue an invitation with the old key. It grants the same roles and lists members with known addresses."""
    entry = next(event for event in old_membership.events if event.header.author == key.peer_id)
    secret = secrets.token_bytes(SECRET_BYTES)
    certificate = issue_certificate(
        key,
        coterie=old_membership.coterie,
        invite=derive_invite_key(secret).peer_id,
        roles=tuple(role for role in ROLE_BITS if role in old_membership.roles),
        labels=(),
        expires_ms=(unix_ms() + INVITATION_TTL_MS) // 1000 * 1000,
        uses=1,
    )
    issuer_entry = IssuerEntry(entry.cid, entry.header.lamport)
    contacts = _list_contacts(data_dir, key.peer_id)
    return invitation_to_text(Invitation(certificate, secret, issuer_entry, old_membership.coterie_name, contacts))


def _list_contacts(data_dir: Path, own_id: PeerId) -> tuple[MemberContact, ...]:
    if not (data_dir / STORE_FILE).exists():
        return ()
    with closing(SqliteStore(data_dir / STORE_FILE)) as store:
        peers = [known_peer for known_peer in store.load_peers() if known_peer.addresses and known_peer.peer != own_id]
    return tuple(MemberContact(known_peer.peer, known_peer.addresses[0].address) for known_peer in peers[:CONTACTS_MAX])
