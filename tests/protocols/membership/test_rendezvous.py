"""Tests that members derive the same rendezvous keys at about the same time, and that the keys reveal nothing."""

import re

from hypothesis import given
from hypothesis import strategies as st

from coterie_protocols.encoding import Cid, blob_cid_from_text_untrusted
from coterie_protocols.membership.rendezvous import (
    EPOCH_MS,
    OVERLAP_MS,
    compute_alias_proof,
    derive_local_name,
    derive_rendezvous_key,
    get_active_epochs,
)
from protocols.builders import key

COTERIE = Cid("bafyreif75kqrvyhlurmphpqwpsqywq22j4wc4bfbxfhjkoljxkc4kfqmva")
OTHER = Cid("bafyreiaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa")
A, B = key(1).peer_id, key(2).peer_id


def test_two_epochs_are_active_only_around_midnight() -> None:
    midnight = 20_000 * EPOCH_MS
    assert get_active_epochs(midnight - OVERLAP_MS - 1) == (19_999,)
    assert get_active_epochs(midnight - OVERLAP_MS) == (19_999, 20_000)
    assert get_active_epochs(midnight) == (19_999, 20_000)
    assert get_active_epochs(midnight + OVERLAP_MS - 1) == (19_999, 20_000)
    assert get_active_epochs(midnight + OVERLAP_MS) == (20_000,)


@given(st.integers(0, 2**45), st.integers(-2 * OVERLAP_MS, 2 * OVERLAP_MS))
def test_clock_skew_of_twice_the_overlap_leaves_a_shared_epoch(now_ms: int, error_ms: int) -> None:
    assert set(get_active_epochs(now_ms)) & set(get_active_epochs(now_ms + error_ms))


def test_keys_differ_by_coterie_and_day_and_look_like_any_blob() -> None:
    keys = {derive_rendezvous_key(coterie, epoch) for coterie in (COTERIE, OTHER) for epoch in (1, 2)}
    assert len(keys) == 4
    assert all(blob_cid_from_text_untrusted(rendezvous_key) for rendezvous_key in keys)


def test_local_names_are_valid_libp2p_mdns_names() -> None:
    """The format is 32 to 63 random lowercase letters and digits: github.com/libp2p/specs, discovery/mdns.md."""
    names = {derive_local_name(COTERIE, epoch, peer) for epoch in (1, 2) for peer in (A, B)}
    assert len(names) == 4
    assert all(re.fullmatch("[a-z0-9]{32,63}", name) for name in names)


def test_proof_is_bound_to_one_direction_of_one_connection() -> None:
    proofs = {compute_alias_proof(coterie, *pair) for coterie in (COTERIE, OTHER) for pair in ((A, B), (B, A), (A, A))}
    assert len(proofs) == 6
