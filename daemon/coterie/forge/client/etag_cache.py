"""A cache of responses for conditional requests, and of permanent redirects."""

from typing import Final

from coterie.forge.client.responses import ApiResponse
from coterie_protocols.bounded_cache import BoundedCache

BYTES_MAX: Final = 16 * 1024 * 1024
REDIRECTS_CACHED_MAX: Final = 10_000

ETagKey = tuple[str, str, str]
"""The URL, the Accept header and the token's digest. GitHub's ETags depend on all three."""


class ETagCache:
    """A size-limited response cache with LRU eviction."""

    def __init__(self) -> None:
        self._responses = BoundedCache[ETagKey, ApiResponse](max_weight=BYTES_MAX)
        self._redirects = BoundedCache[str, str](REDIRECTS_CACHED_MAX, lru=False)

    def build_conditional_headers(self, key: ETagKey) -> dict[str, str]:
        """Return the headers that revalidate the cached response, if there is one."""
        cached = self._responses.peek(key)
        headers = cached.headers if cached else {}
        if "etag" in headers:
            return {"If-None-Match": headers["etag"]}
        return {"If-Modified-Since": headers["last-modified"]} if "last-modified" in headers else {}

    def get(self, key: ETagKey) -> ApiResponse | None:
        return self._responses.get(key)

    def put(self, key: ETagKey, response: ApiResponse) -> None:
        """Cache a response if it has a validator (ETag or Last-Modified) and is not too large."""
        self.discard(key)
        if {"etag", "last-modified"} & response.headers.keys() and len(response.body) <= BYTES_MAX // 4:
            self._responses.put(key, response, len(response.body))

    def discard(self, key: ETagKey) -> None:
        self._responses.discard(key)

    def record_redirect(self, old: str, new: str) -> None:
        """Record a permanent redirect."""
        self._redirects.put(old, new)

    def resolve_url(self, url: str) -> str:
        """Return the target of a recorded permanent redirect, or `url` if there is none."""
        return self._redirects.get(url, url)
