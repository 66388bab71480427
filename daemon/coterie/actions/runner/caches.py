"""Cache key matching according to GitHub's rules, and cache eviction.

Source: docs.github.com, "Dependency caching reference", "Cache key matching"; actions/toolkit, packages/cache.
"""

import hashlib
from collections.abc import Container, Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, Final

from coterie.actions.runner.built_in.action import ActionFailed
from coterie.node.ports.tasks import ArtifactStore
from coterie_protocols.clock.job_files import Cache, is_same_cache
from coterie_protocols.errors import UserError
from coterie_protocols.names import Cid
from coterie_protocols.workflow.authority.job_authority import get_planned_authority
from coterie_protocols.workflow.model import Submission

if TYPE_CHECKING:
    from coterie.node.ports.blobs import Blobs

KEYS_MAX: Final = 10
KEY_CHARS_MAX: Final = 512
_COMPRESSION_METHODS: Final = {"zstd": "zstd-without-long", "gzip": "gzip"}
_SALT: Final = "1.0"


def compute_cache_version(paths: Sequence[str], compression: str) -> str:
    """Compute the cache version as the toolkit does, so that caches with other paths or compression do not match."""
    return hashlib.sha256("|".join((*paths, _COMPRESSION_METHODS[compression], _SALT)).encode()).hexdigest()


def list_cache_versions(paths: Sequence[str]) -> dict[str, str]:
    """Return the compression of each version that has these paths. Earlier releases also saved with gzip."""
    return {compute_cache_version(paths, compression): compression for compression in _COMPRESSION_METHODS}


def check_keys(keys: Sequence[str]) -> None:
    """Raise ActionFailed if GitHub would reject `keys`."""
    if len(keys) > KEYS_MAX:
        raise ActionFailed(f"Key Validation Error: Keys are limited to a maximum of {KEYS_MAX}.")
    for key in keys:
        if len(key) > KEY_CHARS_MAX:
            raise ActionFailed(f"Key Validation Error: {key} cannot be larger than {KEY_CHARS_MAX} characters.")
        if "," in key:
            raise ActionFailed(f"Key Validation Error: {key} cannot contain commas.")


def find_matching_caches(
    caches: Iterable[Cache],
    keys: Sequence[str],
    version: str,
    scopes: Sequence[str],
    other_versions: Container[str] = (),
) -> Iterator[Cache]:
    """Yield the matching caches, best first. `caches` must be ordered newest first.

    Scopes are searched in order. Within a scope, each key is tried as an exact match and then as a prefix.
    """
    same_version = [cache for cache in caches if cache.version == version or cache.version in other_versions]
    for scope in dict.fromkeys(scopes):
        in_scope = [cache for cache in same_version if cache.scope == scope]
        for key in keys:
            yield from (cache for cache in in_scope if cache.key == key)
            yield from (cache for cache in in_scope if cache.key.startswith(key) and cache.key != key)


async def is_cache_available(store: ArtifactStore, target: Cache) -> bool:
    """Return whether any member still has a cache with this key, version and scope, and fetch it if so."""
    for cache in tuple(store.list_caches()):
        if is_same_cache(cache, target):
            try:
                await store.fetch(cache.blob)
            except UserError:
                continue
            return True
    return False


def get_cache_scopes(submission: Submission) -> tuple[str, ...]:
    """Return the cache scopes that a run may read, in order. It saves caches in the first."""
    return get_planned_authority(submission).cache_scopes


def evict_caches(blobs: "Blobs", caches: Iterable[Cache], bytes_max: int) -> frozenset[Cid]:
    """Remove the least recently used cache blobs until the total is at most `bytes_max`. Return the removed CIDs."""
    local_blobs = {cache.blob: blobs.get_path(cache.blob).stat() for cache in caches if blobs.has(cache.blob)}
    total = sum(status.st_size for status in local_blobs.values())
    removed: set[Cid] = set()
    for blob, status in sorted(local_blobs.items(), key=lambda item: item[1].st_mtime_ns):
        if total <= bytes_max:
            break
        blobs.remove(blob)
        removed.add(blob)
        total -= status.st_size
    return frozenset(removed)
