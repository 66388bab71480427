"""Tests the choice of the blobs that go, of those that nothing needs."""

from hypothesis import given
from hypothesis import strategies as st

from coterie.ports.blobs import StoredBlob
from coterie.retention.eviction import (
    DAY_MS,
    DAY_S,
    GRACE_PERIOD_MS,
    ClockJumpDetector,
    RetentionLimits,
    plan_evictions,
    select_by_size_and_age,
    select_least_recently_used,
)
from coterie_protocols.encoding import Cid

NOW_MS = 100 * DAY_MS
BLOBS = st.lists(
    st.builds(StoredBlob, st.uuids().map(lambda id_: Cid(str(id_))), st.integers(0, 1000), st.integers(0, NOW_MS)),
    max_size=30,
    unique_by=lambda blob: blob.cid,
)
DAYS = st.none() | st.floats(0, 100)
ROOM = st.none() | st.integers(0, 20_000)


def blob(name: str, size: int, days_ago: float) -> StoredBlob:
    return StoredBlob(Cid(name), size, int(NOW_MS - days_ago * DAY_MS))


def names(blobs: list[StoredBlob]) -> list[str]:
    return [each.cid for each in blobs]


def total(blobs: list[StoredBlob]) -> int:
    return sum(each.bytes for each in blobs)


@given(BLOBS, DAYS, ROOM)
def test_the_limits_hold_but_for_what_is_fresh(kept: list[StoredBlob], days: float | None, room: int | None) -> None:
    choices = list(plan_evictions(kept, RetentionLimits(days, room), NOW_MS))
    gone = [each for choice in choices for each in choice.blobs]
    stays = [each for each in kept if each not in gone]
    fresh = [each for each in stays if each.used_ms >= NOW_MS - GRACE_PERIOD_MS]
    assert len(gone) == len(set(gone))
    assert all(each.used_ms < NOW_MS - GRACE_PERIOD_MS for each in gone)
    assert days is None or all(each.used_ms >= NOW_MS - days * DAY_MS or each in fresh for each in stays)
    assert room is None or total(stays) <= room or stays == fresh


@given(BLOBS, st.integers(0, 20_000))
def test_no_more_goes_than_has_to(kept: list[StoredBlob], wanted: int) -> None:
    for gone in (
        select_by_size_and_age(kept, wanted, NOW_MS),
        select_least_recently_used(kept, total(kept) - wanted, NOW_MS),
    ):
        assert not gone or total(gone[:-1]) < wanted


@given(BLOBS)
def test_without_limits_all_stays(kept: list[StoredBlob]) -> None:
    assert list(plan_evictions(kept, RetentionLimits(None, None), NOW_MS)) == []


def test_the_old_go_first_and_then_the_large_and_fairly_old() -> None:
    kept = [
        blob("old", 1, 31),
        blob("huge", 900, 2),
        blob("small", 10, 29),
        blob("large", 300, 10),
        blob("new", 999, 0),
    ]
    old, large = plan_evictions(kept, RetentionLimits(30, 1100), NOW_MS)
    assert (names([*old.blobs]), old.reason) == (["old"], "after 30 days")
    assert (names([*large.blobs]), large.reason) == (["large", "huge"], "to make room")


def test_caches_go_by_their_last_use_alone() -> None:
    kept = [blob("used", 500, 1), blob("unused", 5, 9), blob("other", 5, 8)]
    assert names(select_least_recently_used(kept, 506, NOW_MS)) == ["unused"]


def test_a_clock_that_was_set_is_believed_after_a_day() -> None:
    clock = ClockJumpDetector()
    assert clock.is_steady(1000, 0)
    assert clock.is_steady(2010, 1000)
    assert not clock.is_steady(9_000_000, 2000)
    assert not clock.is_steady(9_001_000, 3000)
    assert clock.is_steady(9_000_000 + DAY_S, 2000 + DAY_S)
