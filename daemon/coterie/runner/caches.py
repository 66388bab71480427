"""Cache key matching according to GitHub's rules, and cache eviction.

Source: docs.github.com, "Dependency caching reference", "Cache key matching"; actions/toolkit, packages/cache.
"""

import hashlib
import os
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final

from coterie.ports.tasks import ArtifactStore
from coterie.runner.built_in.action import ActionFailed
from coterie_protocols.clock.job_files import Cache
from coterie_protocols.errors import UserError
from coterie_protocols.names import Cid
from coterie_protocols.workflow.model import Submission
from coterie_protocols.workflow.run_metadata import RunMetadata
from coterie_protocols.workflow.static_contexts import merge_git_metadata

if TYPE_CHECKING:
    from coterie.ports.blobs import Blobs

KEYS_MAX: Final = 10
KEY_CHARS_MAX: Final = 512
SCOPE_CHARS_MAX: Final = 256
_COMPRESSION_METHODS: Final = {"zstd": "zstd-without-long", "gzip": "gzip"}
_SALT: Final = "1.0"


def compute_cache_version(paths: Sequence[str], compression: str) -> str:
    """Compute the cache version as the toolkit does, so that caches with other paths or compression do not match."""
    return hashlib.sha256("|".join((*paths, _COMPRESSION_METHODS[compression], _SALT)).encode()).hexdigest()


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
    caches: Iterable[Cache], keys: Sequence[str], version: str, scopes: Sequence[str]
) -> Iterator[Cache]:
    """Yield the matching caches, best first. `caches` must be ordered newest first.

    Scopes are searched in order. Within a scope, each key is tried as an exact match and then as a prefix.
    """
    same_version = [cache for cache in caches if cache.version == version]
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
    """Return the cache scopes that a run may read, all within its repository.

    In order, the scopes are the run's ref, the base branch and the default branch. The run saves caches in the first
    scope. The event payload determines the repository, because a fork's branch may have the same name as an upstream
    branch. A trial run has a scope of its own before these, so that uncommitted changes never reach a commit's run.
    """
    git = merge_git_metadata(submission.event, submission.payload, submission.git)
    ref = git.ref
    if (provenance := git.provenance) is not None and provenance.pull_request:
        ref = f"refs/pull/{provenance.pull_request}/merge"  # also for events that run on the base branch
        # Its `pull_request_target` and post-merge runs have secrets, so they must not restore a fork's files.
        ref += ":fork" if provenance.is_fork else ""
    branches = git.base_ref, git.default_branch
    refs = (ref, *(f"refs/heads/{branch.removeprefix('refs/heads/')}" for branch in branches if branch))
    if submission.git.has_uncommitted_changes:
        refs = (f"{refs[0]}:trial", *refs)  # no ref contains a colon
    return tuple(dict.fromkeys(_format_scope(_identify_repository(git), ref) for ref in refs))


def _identify_repository(git: RunMetadata) -> str:
    """Return the repository that the run belongs to. The source tree may come from a fork on the same host."""
    if (provenance := git.provenance) is not None and provenance.is_added and provenance.is_fetched:
        return provenance.repository_id
    origin, name = git.origin, git.repository.lower()
    if origin.endswith(f"/{name}"):
        return origin
    return f"{origin.partition('/')[0] or git.folder}/{name}"


def _format_scope(repository: str, ref: str) -> str:
    scope = f"{repository}@{ref}"
    return scope if len(scope) <= SCOPE_CHARS_MAX else hashlib.sha256(scope.encode()).hexdigest()


def is_same_cache(first: Cache, second: Cache) -> bool:
    """Return whether both caches have the same key, version and scope.

    Content is not compared, because the first cache saved under a key is never replaced.
    """
    return (first.key, first.version, first.scope) == (second.key, second.version, second.scope)


def mark_used(blob: Path) -> None:
    """Record the use of a blob. Blobs are immutable, so the modification time serves as the time of last use."""
    os.utime(blob)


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
