"""Ranks peers by their Hamming distance to a task. Every peer computes the same ranking from the submission.

The ranking does not depend on a peer's current state, because the submitting event fixes the head (see `compute_head`).
The ranking balances load and breaks ties between concurrent claims. It is not a security mechanism: a submitter can
generate tasks until one is assigned to a chosen peer.

Test vectors: `vectors/assignment.json`.
"""

import hashlib
from collections.abc import Iterable
from functools import lru_cache
from typing import Final

from coterie_protocols.encoding import Cid, Value, encode, encode_link
from coterie_protocols.identity import PeerId

HASH_BITS: Final = 256
_ATTEMPT_BYTES: Final = 4

ClaimOrder = tuple[int, bytes]
"""(distance, tiebreaker). The least value belongs to the nearest peer."""


def compute_head(parents: Iterable[Cid]) -> bytes:
    """Return the head of a submission: SHA-256 of its parents' CIDs, 36 bytes each, in ascending order."""
    return hashlib.sha256(b"".join(sorted(encode_link(parent) for parent in parents))).digest()


def hash_task(task: Value) -> bytes:
    """Return SHA-256 of the canonical DAG-CBOR of `task`, the map {"run": run id, "task": task id}."""
    return hashlib.sha256(encode(task)).digest()


def combine_hashes(head: bytes, task_hash: bytes, attempt: int = 1) -> bytes:
    """Return the hash that peers are compared with: SHA-256(head ‖ task hash).

    From attempt 2 on, the attempt is appended as 4 big-endian bytes, so that each attempt has a different ranking.
    """
    suffix = b"" if attempt == 1 else attempt.to_bytes(_ATTEMPT_BYTES, "big")
    return hashlib.sha256(head + task_hash + suffix).digest()


def compute_distance(combined: bytes, peer: PeerId) -> int:
    """Count the bits in which `combined` and SHA-256 of the peer id's text differ (R. W. Hamming, 1950)."""
    return (int.from_bytes(combined, "big") ^ _hash_peer(peer)).bit_count()


def compute_claim_order(combined: bytes, peer: PeerId) -> ClaimOrder:
    """Return the sort key of a claim, least for the nearest peer: (distance, SHA-256(combined ‖ peer id as text))."""
    return compute_distance(combined, peer), hashlib.sha256(combined + peer.encode()).digest()


def rank(combined: bytes, peers: Iterable[PeerId]) -> list[PeerId]:
    """Sort the peers, nearest first. The input order does not matter."""
    return sorted(peers, key=lambda peer: compute_claim_order(combined, peer))


@lru_cache(maxsize=4096)
def _hash_peer(peer: PeerId) -> int:
    return int.from_bytes(hashlib.sha256(peer.encode()).digest(), "big")
