"""Detection of pushes between two polls of a repository, described in the format of GitHub's push event.

Source: docs.github.com, "Webhook events and payloads", push; "Workflow syntax", git diff comparisons.
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import trio

from coterie.forge.repositories.git import GitReadError, GitRepository
from coterie.forge.repositories.watch_list import PATH_CHARS_MAX, REFS_MAX
from coterie.source.git.changes import COMMIT_FORMAT, COMMITS_MAX, NULL_SHA, PAYLOAD_COMMITS_MAX, parse_commit
from coterie_protocols.bounded_cache import BoundedCache
from coterie_protocols.workflow.model import Json

EMPTY_TREE: Final = "4b825dc642cb6eb9a060e54bf8d69288fbee4904"
TAGS_PER_PUSH_MAX: Final = 3
"""If more tags than this appear at once, they trigger nothing: the repository's history was probably fetched."""
BRANCH: Final = "refs/heads/"
TAG: Final = "refs/tags/"
CACHED_CHARS_MAX: Final = 256 * 1024

_commit_texts = BoundedCache[tuple[Path, str], str](max_weight=CACHED_CHARS_MAX)
"""Recently read commits. Reading one takes a Git process, and a push needs its head four times."""

Refs = Mapping[str, str]
"""Commit IDs by ref name."""


@dataclass(frozen=True, slots=True)
class Push:
    """An update of a branch or tag. `changed` is None if the changed paths are unknown."""

    ref: str
    before: str
    after: str
    payload: Mapping[str, Json]
    changed: tuple[str, ...] | None


async def read_refs(repository: GitRepository) -> Refs:
    """Return the commits of all branches and tags. Raise GitReadError on failure or if there are too many refs."""
    ref_format = "%(refname)%00%(objectname)%00%(*objectname)"
    listing = await repository.run_git("for-each-ref", f"--count={REFS_MAX + 1}", f"--format={ref_format}", BRANCH, TAG)
    refs = await trio.to_thread.run_sync(_parse_refs, listing)  # parsing can be slow
    if len(refs) > REFS_MAX:
        raise GitReadError(
            f"the repository has more than {REFS_MAX} branches and tags",
            "delete old refs, or watch a clone that has fewer",
        )
    return refs


def _parse_refs(listing: str) -> Refs:
    refs = (line.split("\0") for line in listing.split("\n") if line)
    return {ref: peeled or object_ for ref, object_, peeled in refs if len(ref) <= PATH_CHARS_MAX}


def iter_changed_refs(old: Refs, new: Refs) -> Iterator[str]:
    """Yield the refs that were created or updated, and then those that were deleted, if they may start workflows."""
    updated = [ref for ref in new if old.get(ref) != new[ref]]
    for refs in (updated, [ref for ref in old if ref not in new]):
        tags = [ref for ref in refs if ref.startswith(TAG)]
        yield from (ref for ref in refs if ref.startswith(BRANCH))
        yield from tags if len(tags) <= TAGS_PER_PUSH_MAX else ()


async def read_push(repository: GitRepository, ref: str, old: Refs, new: Refs) -> Push:
    """Describe the push to `ref`. Raise GitReadError on failure."""
    before, after = old.get(ref, NULL_SHA), new[ref]
    created = before == NULL_SHA or await repository.query_line("cat-file", "-t", before) is None
    excluded = "\n".join(f"^{commit}" for commit in dict.fromkeys(old.values() if created else [before]))
    # Some of the old commits may have been pruned since the last poll.
    new_commits = await repository.run_git(
        "rev-list",
        "--topo-order",
        "--ignore-missing",
        f"--max-count={COMMITS_MAX + 1}",
        after,
        "--stdin",
        stdin=excluded,
    )
    commits = new_commits.split()
    payload_commits = [await read_commit(repository, commit) for commit in reversed(commits[:PAYLOAD_COMMITS_MAX])]
    forced = not created and await repository.query_line("rev-list", "--max-count=1", before, f"^{after}") is not None
    payload: dict[str, Json] = {
        "ref": ref,
        "before": before,
        "after": after,
        "created": created,
        "deleted": False,
        "forced": forced,
        "base_ref": None,
        "commits": [*payload_commits],
        "head_commit": await read_commit(repository, after),
    }
    changed = (
        None if len(commits) > COMMITS_MAX else await _list_changed_paths(repository, before, after, created, commits)
    )
    return Push(ref, before, after, payload, changed)


async def _list_changed_paths(
    repository: GitRepository, before: str, after: str, created: bool, commits: list[str]
) -> tuple[str, ...]:
    """Return the paths that differ between two commits.

    A new branch is compared with the parent of its oldest new commit.
    """
    if created:
        base = await repository.query_line("rev-parse", "--verify", "-q", f"{commits[-1]}^") if commits else after
        before = base or EMPTY_TREE
    names = await repository.run_git("diff", "--name-only", "--no-renames", "--no-ext-diff", "-z", before, after, "--")
    return tuple(name for name in names.split("\0") if name)


async def read_commit(repository: GitRepository, commit: str) -> dict[str, Json]:
    """Return the commit with this ID in the format of event payloads."""
    key = repository.git_dir, commit
    if (text := _commit_texts.get(key)) is None:
        text = await repository.run_git("log", "--max-count=1", f"--format={COMMIT_FORMAT}", commit, "--")
        _commit_texts.put(key, text, len(text))
    return parse_commit(text)
