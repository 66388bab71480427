"""A cache with a limit on its number of entries, their total weight, or both."""

import math
from collections import OrderedDict
from typing import Generic, TypeVar, overload

K = TypeVar("K")
V = TypeVar("V")
D = TypeVar("D")


class BoundedCache(Generic[K, V]):
    """Evicts the least recently used entries when a limit is exceeded.

    `get` and `put` count as a use; `peek` and `in` do not. With `lru=False` only `put` counts, so entries are evicted
    in insertion order. The cache can be pickled if its keys and values can.
    """

    def __init__(self, max_entries: float = math.inf, *, max_weight: float = math.inf, lru: bool = True) -> None:
        self._max_entries = max_entries
        self._max_weight = max_weight
        self._lru = lru
        self._entries: OrderedDict[K, V] = OrderedDict()  # in eviction order
        self._weights: dict[K, int] = {}  # only nonzero weights
        self.weight = 0
        """The total weight of all entries."""

    def __len__(self) -> int:
        return len(self._entries)

    def __contains__(self, key: K) -> bool:
        return key in self._entries

    @overload
    def get(self, key: K) -> V | None: ...
    @overload
    def get(self, key: K, default: D) -> V | D: ...
    def get(self, key: K, default: object = None) -> object:
        """Return the value for `key`, or `default` if there is none."""
        if self._lru and key in self._entries:
            self._entries.move_to_end(key)
        return self._entries.get(key, default)

    def list_keys(self) -> list[K]:
        """Return the keys in eviction order."""
        return list(self._entries)

    def peek(self, key: K) -> V | None:
        """Return the value for `key`, if any, without changing the eviction order."""
        return self._entries.get(key)

    def put(self, key: K, value: V, weight: int = 0) -> V:
        """Store `value` as the newest entry and return it. A value heavier than `max_weight` empties the cache."""
        self.discard(key)
        self._entries[key] = value
        if weight:
            self._weights[key] = weight
            self.weight += weight
        while len(self._entries) > self._max_entries or self.weight > self._max_weight:
            evicted, _ = self._entries.popitem(last=False)
            self.weight -= self._weights.pop(evicted, 0)
        return value

    def discard(self, key: K) -> None:
        """Remove the entry for `key`, if any."""
        self._entries.pop(key, None)
        self.weight -= self._weights.pop(key, 0)
