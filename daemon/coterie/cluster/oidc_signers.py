"""The OpenID Connect issuer of a coterie, and the public keys of the members that sign its tokens.

They are stored as notes that only admins can write. The clock, not a signer's key file, says which key is in use, so a
signer that was restored from a backup does not go back to a retired key. This module is outside the feature, because
removing a member and planning a migration must know the signers even on a machine that leaves the feature out.
"""

from dataclasses import dataclass
from typing import Final, Literal

from coterie_protocols.identity import PeerId
from coterie_protocols.replica.queries.interface import ReplicaQueries
from coterie_protocols.scheduling.notes import OIDC_ISSUER_KEY, OIDC_TOPIC
from coterie_protocols.scheduling.repositories import NOTE_CHARS_MAX

KeyState = Literal["active", "next", "retired"]
"""A key is published one rotation before it signs, and until the tokens that it has signed have expired."""
RETIRED_KEYS_MAX: Final = 8
RETIRED_SLOTS: Final = tuple(f"retired-{number}" for number in range(RETIRED_KEYS_MAX))
KEY_SLOTS: Final[dict[str, KeyState]] = {"active": "active", "next": "next", **dict.fromkeys(RETIRED_SLOTS, "retired")}
"""The names under which a signer can publish a key, and the state of the key under each."""


@dataclass(frozen=True, slots=True)
class PublishedKey:
    """An RSA modulus in the encoding of a JSON Web Key, and the Unix time at which it entered its state."""

    modulus: str
    since_ms: int


def get_issuer(replica: ReplicaQueries) -> str:
    """Return the issuer's URL, or an empty string if no member has ever been a signer."""
    note = replica.coterie.get_notes(OIDC_TOPIC).get(OIDC_ISSUER_KEY)
    return note.text if note else ""


def list_signers(replica: ReplicaQueries) -> list[PeerId]:
    """Return the members that sign tokens. A member that is removed or loses the admin role is no longer one."""
    return [admin for admin in replica.members.find_with_role("admin") if "active" in read_keys(replica, admin)]


def read_keys(replica: ReplicaQueries, member: PeerId) -> dict[str, PublishedKey]:
    """Return the keys that a member has published, by slot."""
    notes = replica.coterie.get_notes(OIDC_TOPIC)
    keys: dict[str, PublishedKey] = {}
    for slot in KEY_SLOTS:
        first, second = map(notes.get, _name_notes(member, slot))
        if first and second:
            keys[slot] = PublishedKey(first.text + second.text, first.time_ms)
    return keys


def build_key_notes(member: PeerId, moduli: dict[str, str]) -> dict[str, str]:
    """Return the notes that set the given slots of a member. A modulus is longer than one note, and "" clears it."""
    notes: dict[str, str] = {}
    for slot, modulus in moduli.items():
        first, second = _name_notes(member, slot)
        notes |= {first: modulus[:NOTE_CHARS_MAX], second: modulus[NOTE_CHARS_MAX:]}
    return notes


def _name_notes(member: PeerId, slot: str) -> tuple[str, str]:
    return f"{slot}/0/{member}", f"{slot}/1/{member}"
