"""Task hashes, Hamming distances, and `select_task_owner`, which picks the peer nearest to a task."""

import hashlib
from collections.abc import Iterable, Mapping
from itertools import zip_longest
from typing import Any

from coterie.p2p.clock import to_canonical_json
from coterie.p2p.keywords import accept_aliases
from coterie_protocols.identity import PeerId
from coterie_protocols.scheduling.claims.assignment import combine_hashes, compute_distance, rank


def hamming_distance(a: str | bytes | int, b: str | bytes | int) -> int:
    """Return the number of differing characters of two strings, or of differing bits of integers or bytes."""
    if isinstance(a, str) and isinstance(b, str):
        return sum(left != right for left, right in zip_longest(a, b))
    return (_to_int(a) ^ _to_int(b)).bit_count()


def calculate_hamming_distance(hash1: str, hash2: str) -> int:
    """Return the number of bits that differ between two hex-encoded hashes."""
    return (_to_int(hash1) ^ _to_int(hash2)).bit_count()


@accept_aliases(mapping="task")
def create_task_hash(task: Mapping[str, Any]) -> str:
    """Return the hex SHA-256 of a task, independent of key order."""
    return hashlib.sha256(to_canonical_json(task).encode()).hexdigest()


def select_task_owner(head: str | None, task_hash: str, peer_ids: Iterable[str]) -> tuple[str, int]:
    """Return the peer nearest to a task at the clock head `head`, and its distance in bits.

    This is the ranking that the coterie uses to assign tasks. Raise ValueError if there are no peers.
    """
    hashed = combine_hashes(_to_bytes(head or ""), _to_bytes(task_hash))
    ranked = rank(hashed, {PeerId(str(peer)) for peer in peer_ids})
    if not ranked:
        raise ValueError("cannot select a task owner: no peers given")
    return ranked[0], compute_distance(hashed, ranked[0])


def _to_bytes(text: str) -> bytes:
    """Decode a hex string, or return the SHA-256 of any other string."""
    try:
        return bytes.fromhex(text)
    except ValueError:
        return hashlib.sha256(text.encode()).digest()


def _to_int(value: str | bytes | int) -> int:
    if isinstance(value, int):
        return value
    try:
        return int(value, 16) if isinstance(value, str) else int.from_bytes(value)
    except ValueError:
        return int.from_bytes(_to_bytes(str(value)))
