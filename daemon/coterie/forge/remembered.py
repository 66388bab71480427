"""Remembers answers by their ETags, so that what did not change costs nothing, and where renamed things have gone."""

from collections import OrderedDict
from dataclasses import dataclass, field
from typing import Final

from coterie.forge.answers import Answer

BYTES_MAX: Final = 16 * 1024 * 1024
MOVED_MAX: Final = 10_000

Key = tuple[str, str, str]
"""URL, Accept and the digest of the token: GitHub's ETags depend on all three."""


@dataclass(slots=True)
class Remembered:
    """Keeps the last answers; those that were longest of no use go first."""

    bytes_max: int = BYTES_MAX
    _answers: OrderedDict[Key, Answer] = field(default_factory=OrderedDict[Key, Answer])
    _bytes: int = 0
    _moved: dict[str, str] = field(default_factory=dict[str, str])

    def conditions(self, key: Key) -> dict[str, str]:
        """The headers that ask whether the answer is still the same."""
        headers = self._answers[key].headers if key in self._answers else {}
        if "etag" in headers:
            return {"If-None-Match": headers["etag"]}
        return {"If-Modified-Since": headers["last-modified"]} if "last-modified" in headers else {}

    def answer(self, key: Key) -> Answer | None:
        """The answer that the server says is still the same."""
        if key in self._answers:
            self._answers.move_to_end(key)
        return self._answers.get(key)

    def keep(self, key: Key, answer: Answer) -> None:
        """Remembers an answer if the server can tell later whether it is still the same."""
        self.forget(key)
        if not {"etag", "last-modified"} & answer.headers.keys() or len(answer.body) > self.bytes_max // 4:
            return
        self._answers[key] = answer
        self._bytes += len(answer.body)
        while self._bytes > self.bytes_max:
            self._bytes -= len(self._answers.popitem(last=False)[1].body)

    def forget(self, key: Key) -> None:
        """Drops an answer."""
        old = self._answers.pop(key, None)
        self._bytes -= len(old.body) if old else 0

    def moved(self, old: str, new: str) -> None:
        """Something was renamed for good."""
        if len(self._moved) >= MOVED_MAX:
            self._moved.clear()
        self._moved[old] = new

    def place_of(self, url: str) -> str:
        """The URL under which something is found now."""
        return self._moved.get(url, url)
