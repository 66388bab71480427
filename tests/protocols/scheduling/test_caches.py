"""Caches of all jobs: the newest under a key counts, the oldest make room, in any order of arrival."""

from dataclasses import replace
from random import Random

from coterie_protocols.clock.ops import Artifact, Cache
from coterie_protocols.encoding import blob_cid_from_digest
from coterie_protocols.scheduling.caches import CacheIndex
from protocols.building import PLAN, Pen, claim, done, run_of, submit
from protocols.histories import Observer
from protocols.scheduling.test_state import observe


def saved(pen: Pen, key: str, size: int = 1, author: int = 1) -> None:
    """A job saves a cache."""
    run = run_of(pen.write(1, submit()))
    at = pen.write(author, claim(run))
    pen.write(author, replace(done(run, at, "failure"), caches=(Cache(key, "v", "refs/heads/main", PLAN, size),)))


def test_the_newest_come_first_and_one_of_each_key() -> None:
    pen = Pen()
    pen.join(4, "observe")
    saved(pen, "a", size=1)
    saved(pen, "b", size=2)
    saved(pen, "a", size=3)
    saved(pen, "c", size=4, author=4)
    assert [(cache.key, cache.size_bytes) for cache in observe(pen).state.caches] == [("a", 3), ("b", 2)]


def test_the_oldest_make_room_and_can_be_saved_anew() -> None:
    pen = Pen()
    for size, key in enumerate("abcab"):
        saved(pen, key, size)
    for seed in range(5):
        observer = Observer(pen.coterie)
        observer.state._caches = CacheIndex(caches_max=2)
        observer.receive_all(pen.events, Random(seed))
        assert [(cache.key, cache.size_bytes) for cache in observer.state.caches] == [("b", 4), ("a", 3)]


def test_what_something_else_names_does_not_go_with_a_cache() -> None:
    pen = Pen()
    run = run_of(pen.write(1, submit()))
    at = pen.write(1, claim(run))
    artifact, alone = blob_cid_from_digest(bytes(32)), blob_cid_from_digest(bytes([1]) * 32)
    caches = (Cache("a", "v", "refs/heads/main", artifact, 1), Cache("b", "v", "refs/heads/main", alone, 1))
    pen.write(1, replace(done(run, at), artifacts=(Artifact("built", artifact, 1),), caches=caches))
    assert [cache.blob for cache in observe(pen).state.removable_caches] == [alone]
