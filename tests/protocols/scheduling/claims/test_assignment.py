"""Tests that the peer ranking matches the specification exactly and does not depend on input order."""

import hashlib
from collections import Counter
from random import Random
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coterie_protocols.encoding import Cid
from coterie_protocols.identity import PeerId, SigningKey
from coterie_protocols.scheduling.claims.assignment import (
    HASH_BITS,
    combine_hashes,
    compute_claim_order,
    compute_distance,
    compute_head,
    hash_task,
    rank,
)
from protocols.assignment_vectors import vectors

VECTORS: list[dict[str, Any]] = vectors()
PEERS = [SigningKey(number.to_bytes(32, "big")).peer_id for number in range(1, 11)]


@pytest.mark.parametrize("vector", VECTORS, ids=range(len(VECTORS)))
def test_vectors(vector: dict[str, Any]) -> None:
    head = compute_head(Cid(parent) for parent in vector["parents"])
    hashed = hash_task(vector["task"])
    combined = combine_hashes(head, hashed, vector["attempt"])
    assert (head.hex(), hashed.hex(), combined.hex()) == (vector["head"], vector["task_hash"], vector["combined"])
    peers = [PeerId(entry["peer"]) for entry in vector["ranked"]]
    assert rank(combined, sorted(peers)) == rank(combined, reversed(peers)) == peers
    for peer, entry in zip(peers, vector["ranked"], strict=True):
        assert compute_claim_order(combined, peer) == (entry["distance"], bytes.fromhex(entry["tie"]))


def test_some_vector_is_decided_by_the_tie() -> None:
    assert any(len({entry["distance"] for entry in vector["ranked"]}) < len(vector["ranked"]) for vector in VECTORS)


@given(st.binary(min_size=32, max_size=32), st.permutations(PEERS))
def test_ranking_is_independent_of_input_order(seed: bytes, peers: list[PeerId]) -> None:
    ranking = rank(seed, peers)
    assert sorted(ranking) == sorted(PEERS)
    assert ranking == rank(seed, PEERS)
    orders = [compute_claim_order(seed, peer) for peer in ranking]
    assert orders == sorted(orders)
    assert all(0 <= entry[0] <= HASH_BITS for entry in orders)


def test_first_attempt_adds_no_number_to_the_hash() -> None:
    head, hashed = bytes(32), bytes(range(32))
    assert combine_hashes(head, hashed) == combine_hashes(head, hashed, 1)
    assert len({combine_hashes(head, hashed, attempt) for attempt in range(1, 300)}) == 299


def test_distance_uses_the_hash_of_the_peer_id() -> None:
    hashed = hashlib.sha256(PEERS[0].encode()).digest()
    assert compute_distance(hashed, PEERS[0]) == 0
    assert compute_distance(bytes(byte ^ 0xFF for byte in hashed), PEERS[0]) == HASH_BITS
    assert compute_distance(bytes([hashed[0] ^ 1]) + hashed[1:], PEERS[0]) == 1


def test_a_peer_that_leaves_moves_only_its_own_tasks() -> None:
    seeds = [Random(seed).randbytes(32) for seed in range(300)]
    for seed in seeds:
        first, second = rank(seed, PEERS)[:2]
        left = [peer for peer in PEERS if peer != PEERS[0]]
        assert rank(seed, left)[0] == (second if first == PEERS[0] else first)


def test_no_peer_is_left_without_tasks() -> None:
    random = Random(5)
    nearest = Counter(rank(random.randbytes(32), PEERS)[0] for _ in range(3000))
    assert set(nearest) == set(PEERS)
    assert max(nearest.values()) < 2 * 3000 / len(PEERS)
