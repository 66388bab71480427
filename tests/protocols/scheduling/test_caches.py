"""Tests that the newest cache for a key wins and the oldest are evicted, in any arrival order."""

from dataclasses import replace
from random import Random

from coterie_protocols.clock.ops import Artifact, Cache, Saved
from coterie_protocols.encoding import blob_cid_from_digest
from coterie_protocols.scheduling.caches import CacheIndex
from protocols.builders import PLAN, EventBuilder, claim, done, run_of, submit
from protocols.histories import Observer
from protocols.scheduling.test_state import observe


def save_cache(pen: EventBuilder, key: str, size: int = 1, author: int = 1) -> None:
    """Write a job result that saves a cache."""
    run = run_of(pen.write(1, submit()))
    at = pen.write(author, claim(run))
    pen.write(author, replace(done(run, at, "failure"), caches=(Cache(key, "v", "refs/heads/main", PLAN, size),)))


def test_caches_are_listed_newest_first_with_one_per_key() -> None:
    pen = EventBuilder()
    pen.join(4, "observe")
    save_cache(pen, "a", size=1)
    save_cache(pen, "b", size=2)
    save_cache(pen, "a", size=3)
    save_cache(pen, "c", size=4, author=4)
    assert [(cache.key, cache.size_bytes) for cache in observe(pen).state.caches] == [("a", 3), ("b", 2)]


def test_oldest_caches_are_evicted_and_can_be_saved_again() -> None:
    pen = EventBuilder()
    for size, key in enumerate("abcab"):
        save_cache(pen, key, size)
    for seed in range(5):
        observer = Observer(pen.coterie)
        observer.state.cache_index = CacheIndex(caches_max=2)
        observer.receive_all(pen.events, Random(seed))
        assert [(cache.key, cache.size_bytes) for cache in observer.state.caches] == [("b", 4), ("a", 3)]


def test_blob_referenced_elsewhere_is_not_removable_with_a_cache() -> None:
    pen = EventBuilder()
    run = run_of(pen.write(1, submit()))
    at = pen.write(1, claim(run))
    artifact, alone = blob_cid_from_digest(bytes(32)), blob_cid_from_digest(bytes([1]) * 32)
    caches = (Cache("a", "v", "refs/heads/main", artifact, 1), Cache("b", "v", "refs/heads/main", alone, 1))
    pen.write(1, replace(done(run, at), artifacts=(Artifact("built", artifact, 1),), caches=caches))
    assert [cache.blob for cache in observe(pen).state.removable_caches] == [alone]


def test_a_deletion_hides_earlier_saves_in_any_order_and_is_retained() -> None:
    pen = EventBuilder()
    pen.join(4, "observe")
    for key in "abc":
        save_cache(pen, key)
    c, b, a = observe(pen).state.caches
    run = run_of(pen.write(1, submit()))
    held = pen.write(1, claim(run))
    deletion = pen.write(1, Saved(run, "t", held.cid, deleted=(a, b)))
    pen.write(4, Saved(run, "t", held.cid, deleted=(c,)))
    save_cache(pen, "b")
    for seed in range(5):
        observer = Observer(pen.coterie)
        observer.receive_all(pen.events, Random(seed))
        assert observer.state.caches == (b, c)
        assert deletion.cid in observer.state.get_retained_events()
