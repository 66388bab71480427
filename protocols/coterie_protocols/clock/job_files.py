"""The metadata that ops record about artifacts and caches."""

from dataclasses import dataclass, field

from coterie_protocols.names import Cid


@dataclass(frozen=True, slots=True)
class Artifact:
    """An artifact of a job, stored as one blob in zip format. Artifact names are unique within a run.

    A later artifact replaces an earlier one with the same name. A size of 0, which no zip file has, marks a deletion.
    An upload `is_exclusive` if its job must fail when another job has uploaded the name first.
    `created_ms` and `digest` (the SHA-256 of the download) are not part of the op, and are 0 and empty if unknown.
    """

    name: str
    blob: Cid
    size_bytes: int
    created_ms: int = field(default=0, compare=False)
    digest: str = field(default="", compare=False)
    is_exclusive: bool = field(default=False, compare=False)


@dataclass(frozen=True, slots=True)
class Cache:
    """A cache that later runs can restore, stored as one blob.

    `version` is a hash of the paths and the compression method. `scope` is the repository and Git ref that saved it.
    """

    key: str
    version: str
    scope: str
    blob: Cid
    size_bytes: int


def is_same_cache(first: Cache, second: Cache) -> bool:
    """Return whether both caches have the same key, version and scope.

    Content is not compared, because the first cache saved under a key is never replaced.
    """
    return (first.key, first.version, first.scope) == (second.key, second.version, second.scope)
