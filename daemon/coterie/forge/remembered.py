"""A cache of responses for conditional requests, and of permanent redirects."""

from typing import Final

from coterie.forge.answers import Answer
from coterie_protocols.bounded_cache import BoundedCache

BYTES_MAX: Final = 16 * 1024 * 1024
MOVED_MAX: Final = 10_000

Key = tuple[str, str, str]
"""The URL, the Accept header and the token's digest. GitHub's ETags depend on all three."""


class Remembered:
    """A size-limited response cache with LRU eviction."""

    def __init__(self) -> None:
        self._answers = BoundedCache[Key, Answer](max_weight=BYTES_MAX)
        self._moved = BoundedCache[str, str](MOVED_MAX, lru=False)

    def conditions(self, key: Key) -> dict[str, str]:
        """Return the headers that revalidate the cached response, if there is one."""
        cached = self._answers.peek(key)
        headers = cached.headers if cached else {}
        if "etag" in headers:
            return {"If-None-Match": headers["etag"]}
        return {"If-Modified-Since": headers["last-modified"]} if "last-modified" in headers else {}

    def answer(self, key: Key) -> Answer | None:
        return self._answers.get(key)

    def keep(self, key: Key, response: Answer) -> None:
        """Cache a response if it has a validator (ETag or Last-Modified) and is not too large."""
        self.forget(key)
        if {"etag", "last-modified"} & response.headers.keys() and len(response.body) <= BYTES_MAX // 4:
            self._answers.put(key, response, len(response.body))

    def forget(self, key: Key) -> None:
        self._answers.discard(key)

    def moved(self, old: str, new: str) -> None:
        """Record a permanent redirect."""
        self._moved.put(old, new)

    def place_of(self, url: str) -> str:
        """Return the target of a recorded permanent redirect, or `url` if there is none."""
        return self._moved.get(url, url)
