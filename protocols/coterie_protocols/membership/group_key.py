"""Creation of group keys, and derivation of the coterie's alias from them.

Former members still know the coterie id. After the first removal, members therefore discover each other and publish
under an *alias*, derived from the id and a key that only current members have. The alias replaces the id wherever
non-members could search for it or subscribe to it.
"""

import hashlib
from collections.abc import Iterable
from typing import Final

from coterie_protocols.encoding import Cid
from coterie_protocols.identity import PeerId, SigningKey
from coterie_protocols.sync.messages import GROUP_KEY_BYTES, GroupKey

_ALIAS_DOMAIN: Final = "coterie/alias/1"
_SECRET_DOMAIN: Final = b"coterie/group-key/1\n"


def derive_alias(coterie: Cid, secret: bytes) -> str:
    """Return the alias of a coterie for the group key `secret`."""
    return hashlib.sha256("\n".join((_ALIAS_DOMAIN, coterie, secret.hex())).encode()).hexdigest()


def hash_former_members(former: Iterable[PeerId]) -> bytes:
    """Return the hash that identifies the set of former members that a group key excludes."""
    return hashlib.sha256("\n".join(sorted(former)).encode()).digest()


def create_group_key(creator: SigningKey, excluded_hash: bytes, created_ms: int, number: int = 1) -> GroupKey:
    """Return a group key that cannot be guessed without the creator's private key."""
    metadata = b"".join((excluded_hash, number.to_bytes(8, "big"), created_ms.to_bytes(8, "big")))
    secret = hashlib.sha256(_SECRET_DOMAIN + creator.seed + metadata).digest()[:GROUP_KEY_BYTES]
    return GroupKey(secret, number, created_ms, excluded_hash)
