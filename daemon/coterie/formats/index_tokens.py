"""Keeps the path of a package index from the other machines, because some services have the token there.

A token can look like any name. Every part of the path that is long enough to be a secret is therefore replaced by
its digest, and a machine restores it from a URL that it has itself, or that the submitter passes as a secret.
"""

import hashlib
import re
from collections.abc import Iterable
from typing import Final

from coterie.formats.secret_finder import SECRET_CHARS_MIN

_PREFIX: Final = "hidden-by-coterie-"
_DIGEST_CHARS: Final = 16
_PLACEHOLDER: Final = re.compile(rf"{_PREFIX}[0-9a-f]{{{_DIGEST_CHARS}}}")
_URL: Final = re.compile(r"""(https?://[^/?\s"]+)([^\s"',\]]*)""", re.IGNORECASE)
_SEPARATOR: Final = "[/?&=]"


class IndexTokens:
    """The possible tokens in the URLs of some texts. The URLs of an index's files have them too, in other places."""

    def __init__(self, texts: Iterable[str]) -> None:
        paths = (url[2] for text in texts for url in _URL.finditer(text))
        parts = {part for path in paths for part in re.split(_SEPARATOR, path) if len(part) >= SECRET_CHARS_MIN}
        self._tokens = {_build_placeholder(part): part for part in sorted(parts, key=len, reverse=True)}

    def __bool__(self) -> bool:
        return bool(self._tokens)

    def hide(self, text: str) -> str:
        """For messages, which can have a path without its host."""
        for placeholder, token in self._tokens.items():
            text = re.sub(f"(?<={_SEPARATOR}){re.escape(token)}", placeholder, text)
        return text

    def hide_in_urls(self, text: str) -> str:
        """Leave local paths as they are, because a machine reads those before it has any secret."""
        return _URL.sub(lambda url: url[1] + self.hide(url[2]), text)

    def restore(self, text: str) -> str:
        return _PLACEHOLDER.sub(lambda match: self._tokens.get(match[0], match[0]), text)


def find_hidden_origin(text: str) -> str:
    """Return the scheme and the host of a URL that is not restored, or an empty string."""
    return next((url[1] for url in _URL.finditer(text) if _PLACEHOLDER.search(url[2])), "")


def _build_placeholder(token: str) -> str:
    return _PREFIX + hashlib.sha256(token.encode(errors="surrogateescape")).hexdigest()[:_DIGEST_CHARS]
