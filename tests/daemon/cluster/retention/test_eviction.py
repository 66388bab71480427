"""Tests for selecting which unreferenced blobs to evict."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coterie.cluster.retention.eviction import (
    DAY_MS,
    DAY_S,
    GRACE_PERIOD_MS,
    ClockJumpDetector,
    RetentionLimits,
    plan_evictions,
    select_by_size_and_age,
    select_least_recently_used,
)
from coterie.node.ports.blobs import StoredBlob
from coterie_protocols.encoding import Cid

NOW_MS = 100 * DAY_MS
BLOBS = st.lists(
    st.builds(StoredBlob, st.uuids().map(lambda id_: Cid(str(id_))), st.integers(0, 1000), st.integers(0, NOW_MS)),
    max_size=30,
    unique_by=lambda blob: blob.cid,
)
DAYS = st.none() | st.floats(0, 100)
QUOTAS = st.none() | st.integers(0, 20_000)


def make_blob(name: str, size: int, days_ago: float) -> StoredBlob:
    return StoredBlob(Cid(name), size, int(NOW_MS - days_ago * DAY_MS))


def get_names(blobs: list[StoredBlob]) -> list[str]:
    return [blob.cid for blob in blobs]


def sum_bytes(blobs: list[StoredBlob]) -> int:
    return sum(blob.bytes for blob in blobs)


@pytest.mark.slow
@given(BLOBS, DAYS, QUOTAS)
def test_limits_hold_except_for_blobs_in_the_grace_period(
    stored: list[StoredBlob], days: float | None, quota: int | None
) -> None:
    choices = list(plan_evictions(stored, RetentionLimits(days, quota), NOW_MS))
    evicted = [blob for choice in choices for blob in choice.blobs]
    retained = [blob for blob in stored if blob not in evicted]
    fresh = [blob for blob in retained if blob.used_ms >= NOW_MS - GRACE_PERIOD_MS]
    assert len(evicted) == len(set(evicted))
    assert all(blob.used_ms < NOW_MS - GRACE_PERIOD_MS for blob in evicted)
    assert days is None or all(blob.used_ms >= NOW_MS - days * DAY_MS or blob in fresh for blob in retained)
    assert quota is None or sum_bytes(retained) <= quota or retained == fresh


@given(BLOBS, st.integers(0, 20_000))
def test_no_more_is_evicted_than_necessary(stored: list[StoredBlob], target_bytes: int) -> None:
    for evicted in (
        select_by_size_and_age(stored, target_bytes, NOW_MS),
        select_least_recently_used(stored, sum_bytes(stored) - target_bytes, NOW_MS),
    ):
        assert not evicted or sum_bytes(evicted[:-1]) < target_bytes


@given(BLOBS)
def test_nothing_is_evicted_without_limits(stored: list[StoredBlob]) -> None:
    assert list(plan_evictions(stored, RetentionLimits(None, None), NOW_MS)) == []


def test_expired_blobs_are_evicted_first_and_then_large_old_ones() -> None:
    stored = [
        make_blob("old", 1, 31),
        make_blob("huge", 900, 2),
        make_blob("small", 10, 29),
        make_blob("large", 300, 10),
        make_blob("new", 999, 0),
    ]
    old, large = plan_evictions(stored, RetentionLimits(30, 1100), NOW_MS)
    assert (get_names([*old.blobs]), old.reason) == (["old"], "after 30 days")
    assert (get_names([*large.blobs]), large.reason) == (["large", "huge"], "to free disk space")


def test_caches_are_evicted_by_last_use_only() -> None:
    stored = [make_blob("used", 500, 1), make_blob("unused", 5, 9), make_blob("other", 5, 8)]
    assert get_names(select_least_recently_used(stored, 506, NOW_MS)) == ["unused"]


def test_a_clock_jump_is_trusted_after_a_day() -> None:
    clock = ClockJumpDetector()
    assert clock.is_steady(1000, 0)
    assert clock.is_steady(2010, 1000)
    assert not clock.is_steady(9_000_000, 2000)
    assert not clock.is_steady(9_001_000, 3000)
    assert clock.is_steady(9_000_000 + DAY_S, 2000 + DAY_S)
