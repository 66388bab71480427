"""Rendezvous keys, with which members find each other on public networks without revealing who is a member.

Only hashes of the coterie's *alias* are published. Initially, the alias is the coterie id, which only members and
invited peers know. After the first removal, the alias is derived from the group key (see `group_key`). The hashes
cannot be computed without the alias. They change daily, so a hash that was observed yesterday is useless today.

Each pair of members also has a pairwise alias, derived from their two keys. A member that was offline while the group
key changed uses the pairwise alias to find the other member if all known addresses are stale.
"""

import base64
import hashlib
from collections.abc import Iterable
from functools import lru_cache
from heapq import nsmallest
from typing import Final

from nacl.public import Box

from coterie_protocols.encoding import Cid, blob_cid_from_digest
from coterie_protocols.identity import PeerId, SigningKey, derive_encryption_key

EPOCH_MS: Final = 86_400_000
"""The lifetime of a rendezvous key: one day, starting at midnight UTC."""
OVERLAP_MS: Final = 7_200_000
"""The time before and after a change of epoch during which both keys are used. This allows for clock skew and for the
hourly renewal of records.
"""

_KEY_DOMAIN: Final = "coterie/rendezvous/1"
_NAME_DOMAIN: Final = "coterie/local-name/1"
_PROOF_DOMAIN: Final = "coterie/proof/1"
_PAIR_DOMAIN: Final = b"coterie/pair/1\n"


def get_active_epochs(wall_ms: int) -> tuple[int, ...]:
    """Return the epochs in which to advertise and search at this Unix time: one, or two around midnight."""
    return tuple(range((wall_ms - OVERLAP_MS) // EPOCH_MS, (wall_ms + OVERLAP_MS) // EPOCH_MS + 1))


def derive_rendezvous_key(alias: str, epoch: int) -> Cid:
    """Return the key that members provide and search for in the DHT. It is indistinguishable from a blob CID."""
    return blob_cid_from_digest(_hash(_KEY_DOMAIN, alias, str(epoch)))


def derive_local_name(alias: str, epoch: int, peer: PeerId) -> str:
    """Return the name under which `peer` advertises itself on the local network.

    To anyone who lacks the alias, the name looks random. The names of different members cannot be linked to each other,
    so they do not reveal the size of the coterie either.
    """
    return base64.b32encode(_hash(_NAME_DOMAIN, alias, str(epoch), peer)).decode().rstrip("=").lower()


def compute_alias_proof(alias: str, prover: PeerId, verifier: PeerId) -> bytes:
    """Return the 32-byte proof that `prover` knows the alias, for a connection that authenticates both peers.

    The proof is valid only from `prover` to `verifier`.
    """
    return _hash(_PROOF_DOMAIN, alias, prover, verifier)


def derive_pairwise_alias(key: SigningKey, other: PeerId) -> str:
    """Return the alias that only the two peers can compute, each with its own private key."""
    shared_key = Box(key.derive_decryption_key(), derive_encryption_key(other)).shared_key()
    return hashlib.sha256(_PAIR_DOMAIN + shared_key).hexdigest()


def find_nearest_members(offline_peer: PeerId, members: Iterable[PeerId], count: int) -> list[PeerId]:
    """Return the members that should wait for an offline member, nearest first.

    All peers compute the same list without coordination.
    """
    position = _get_ring_position(offline_peer)
    return nsmallest(
        count,
        (peer for peer in members if peer != offline_peer),
        key=lambda peer: (_get_ring_position(peer) - position) % 2**256,
    )


@lru_cache(maxsize=4096)
def _get_ring_position(peer: PeerId) -> int:
    """Return the position of a peer on the hash ring."""
    return int.from_bytes(_hash(peer), "big")


def _hash(*lines: str) -> bytes:
    return hashlib.sha256("\n".join(lines).encode()).digest()
