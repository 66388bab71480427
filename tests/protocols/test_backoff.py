"""Exponential backoff."""

import math

import pytest

from coterie_protocols.backoff import compute_backoff, increase_backoff


def test_delay_doubles_up_to_the_cap() -> None:
    assert [compute_backoff(retries, 0.5, 5) for retries in range(6)] == [0.5, 1, 2, 4, 5, 5]


def test_custom_factor() -> None:
    assert [compute_backoff(retries, 2, factor=3) for retries in range(3)] == [2, 6, 18]


@pytest.mark.parametrize("retries", [1023, 1024, 10**6, 10**400], ids=["1023", "1024", "1e6", "1e400"])
def test_large_retry_counts_do_not_overflow(retries: int) -> None:
    assert compute_backoff(retries, 3, 60) == 60
    assert compute_backoff(retries, 3) == math.inf
    assert compute_backoff(retries, 0, 60) == 0
    assert compute_backoff(retries, 3, 60, factor=1) == 3


def test_increasing_from_zero_gives_the_same_sequence() -> None:
    delay_s = 0.0
    for retries in range(10):
        delay_s = increase_backoff(delay_s, 5, 600)
        assert delay_s == compute_backoff(retries, 5, 600)
