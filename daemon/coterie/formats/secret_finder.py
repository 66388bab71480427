"""Searches content of any size for the values of secrets, in every encoding that logs mask."""

import re
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from coterie.formats.masker import Masker

SECRET_CHARS_MIN: Final = 8
"""A shorter value is likely to occur by chance."""
WINDOW_BYTES: Final = 512 * 1024
OVERLAP_BYTES: Final = 64 * 1024
"""Enough for the largest secret in Base64."""
_PEM_BOUNDARY: Final = re.compile(r"^-----(BEGIN|END) [A-Z0-9 ]+-----\r?$", re.MULTILINE)
"""Each line of a secret is searched for, but these are the same in every key, and in programs that read keys."""


class SecretFinder:
    """`values` has the secrets by name. Those that are too short are never found."""

    def __init__(self, values: Mapping[str, str]) -> None:
        checked = {
            name: _PEM_BOUNDARY.sub("", value)
            for name, value in values.items()
            if len(value.strip()) >= SECRET_CHARS_MIN
        }
        self._any = Masker(checked.values(), SECRET_CHARS_MIN)
        self._each = {name: Masker([value], SECRET_CHARS_MIN) for name, value in checked.items()}

    def __bool__(self) -> bool:
        return bool(self._each)

    def find_in_text(self, text: str) -> str:
        """Return the name of a secret that the text contains, or ""."""
        if not self._any.contains_secret(text):
            return ""
        return next((name for name, masker in self._each.items() if masker.contains_secret(text)), "")

    def find(self, chunks: Iterable[bytes]) -> str:
        """Like `find_in_text`, for the concatenation of the chunks."""
        return next(filter(None, map(self.find_in_text, iter_texts(chunks))), "")

    def count(self, chunks: Iterable[bytes]) -> Counter[str]:
        """Return how often each secret occurs."""
        counts = Counter[str]()
        for overlap, new in _iter_windows(chunks):
            text = _decode(overlap + new)
            if self._any.contains_secret(text):
                for name, masker in self._each.items():
                    counts[name] += masker.count_secrets(text) - masker.count_secrets(_decode(overlap))
        return counts


def iter_texts(chunks: Iterable[bytes]) -> Iterator[str]:
    """Yield overlapping parts of the content, so that each secret is whole in one of them."""
    return (_decode(overlap + new) for overlap, new in _iter_windows(chunks))


def _iter_windows(chunks: Iterable[bytes]) -> Iterator[tuple[bytes, bytes]]:
    """Yield each part of the content, after the end of the previous part."""
    overlap = b""
    pending = bytearray()
    for chunk in chunks:
        pending += chunk
        while len(pending) >= WINDOW_BYTES:
            new = bytes(pending[:WINDOW_BYTES])
            del pending[:WINDOW_BYTES]
            yield overlap, new
            overlap = new[-OVERLAP_BYTES:]
    if pending:
        yield overlap, bytes(pending)


def _decode(data: bytes) -> str:
    return data.decode(errors="replace")
