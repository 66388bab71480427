"""Eviction order and limits of the bounded cache."""

import pickle

import pytest

from coterie_protocols.bounded_cache import BoundedCache


def fill(keys: str, *, lru: bool = True) -> BoundedCache[str, str]:
    cache = BoundedCache[str, str](len(keys), lru=lru)
    for key in keys:
        assert cache.put(key, key.upper()) == key.upper()
    return cache


def list_keys(cache: BoundedCache[str, str]) -> str:
    return "".join(key for key in "abcd" if key in cache)


@pytest.mark.parametrize(("lru", "remaining"), [(True, "ac"), (False, "bc")])
def test_get_counts_as_a_use_only_with_lru(lru: bool, remaining: str) -> None:
    cache = fill("ab", lru=lru)
    assert cache.get("a") == "A"
    cache.put("c", "C")
    assert list_keys(cache) == remaining


@pytest.mark.parametrize("lru", [True, False])
def test_put_makes_an_existing_entry_the_newest(lru: bool) -> None:
    cache = fill("ab", lru=lru)
    cache.put("a", "new")
    cache.put("c", "C")
    assert (list_keys(cache), cache.get("a")) == ("ac", "new")


def test_peek_and_contains_do_not_count_as_a_use() -> None:
    cache = fill("ab")
    assert cache.peek("a") == "A"
    assert "a" in cache
    cache.put("c", "C")
    assert list_keys(cache) == "bc"


def test_missing_key() -> None:
    cache = fill("a")
    cache.discard("b")
    assert (cache.get("b"), cache.get("b", 7), cache.peek("b"), len(cache)) == (None, 7, None, 1)


def test_weight_limit() -> None:
    cache = BoundedCache[str, str](max_weight=10)
    for key, weight in (("a", 4), ("b", 4), ("b", 6)):
        cache.put(key, key, weight)
    assert (list_keys(cache), cache.weight) == ("ab", 10)
    cache.put("c", "c", 1)
    assert (list_keys(cache), cache.weight) == ("bc", 7)
    cache.discard("b")
    assert cache.weight == 1
    assert cache.put("d", "too heavy", 11) == "too heavy"
    assert (len(cache), cache.weight) == (0, 0)


def test_pickling_preserves_order_and_limits() -> None:
    cache = fill("ab")
    cache.get("a")
    restored = pickle.loads(pickle.dumps(cache))
    restored.put("c", "C")
    assert list_keys(restored) == "ac"
