"""The names of cache scopes. `job_authority` decides which scopes a run uses."""

import hashlib
from typing import Final

from coterie_protocols.workflow.run_metadata import RunMetadata

SCOPE_CHARS_MAX: Final = 256


def format_cache_scope(git: RunMetadata, ref: str) -> str:
    """Return the scope of a ref in the run's repository."""
    scope = f"{_identify_repository(git)}@{ref}"
    return scope if len(scope) <= SCOPE_CHARS_MAX else hashlib.sha256(scope.encode()).hexdigest()


def has_fetched_caches(git: RunMetadata) -> bool:
    """Return whether a run uses the caches of the commits that pollers fetched, instead of those of submitted runs."""
    return (provenance := git.provenance) is not None and (provenance.is_fetched or git.repeats_fetch)


def _identify_repository(git: RunMetadata) -> str:
    """Return the repository that the run belongs to, in a form that a submitter cannot claim if it was fetched.

    Only a submitter's form has a slash before the scope's first `@`. Watched clones differ in ID, but share caches.
    """
    if (provenance := git.provenance) is not None and has_fetched_caches(git):
        return provenance.repository_id if provenance.is_added else f"fetched@{_name_repository(git)}"
    return _name_repository(git).replace("@", "%40")


def _name_repository(git: RunMetadata) -> str:
    """Return a name that contains a slash. The source tree may come from a fork on the same host."""
    origin, name = git.origin, git.repository.lower()
    if origin.endswith(f"/{name}"):
        return origin
    return f"{origin.partition('/')[0] or git.folder}/{name}"
