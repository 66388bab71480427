"""Remembers answers by their ETags, so that what did not change costs nothing, and where renamed things have gone."""

from typing import Final

from coterie.forge.answers import Answer
from coterie_protocols.bounded_cache import BoundedCache

BYTES_MAX: Final = 16 * 1024 * 1024
MOVED_MAX: Final = 10_000

Key = tuple[str, str, str]
"""URL, Accept and the digest of the token: GitHub's ETags depend on all three."""


class Remembered:
    """Keeps the last answers; those that were longest of no use go first."""

    def __init__(self) -> None:
        self._answers = BoundedCache[Key, Answer](max_weight=BYTES_MAX)
        self._moved = BoundedCache[str, str](MOVED_MAX, lru=False)

    def conditions(self, key: Key) -> dict[str, str]:
        """The headers that ask whether the answer is still the same."""
        cached = self._answers.peek(key)
        headers = cached.headers if cached else {}
        if "etag" in headers:
            return {"If-None-Match": headers["etag"]}
        return {"If-Modified-Since": headers["last-modified"]} if "last-modified" in headers else {}

    def answer(self, key: Key) -> Answer | None:
        """The answer that the server says is still the same."""
        return self._answers.get(key)

    def keep(self, key: Key, answer: Answer) -> None:
        """Remembers an answer if the server can tell later whether it is still the same."""
        self.forget(key)
        if {"etag", "last-modified"} & answer.headers.keys() and len(answer.body) <= BYTES_MAX // 4:
            self._answers.put(key, answer, len(answer.body))

    def forget(self, key: Key) -> None:
        """Drops an answer."""
        self._answers.discard(key)

    def moved(self, old: str, new: str) -> None:
        """Something was renamed for good."""
        self._moved.put(old, new)

    def place_of(self, url: str) -> str:
        """The URL under which something is found now."""
        return self._moved.get(url, url)
