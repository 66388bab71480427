"""The merge commit that the runs of a pull request check out."""

import re
from typing import Final

from coterie.forge.repositories.git import GitReadError, GitRepository

_IDENTITY: Final = {"NAME": "Coterie", "EMAIL": "coterie@localhost"}
_TIME: Final = re.compile(r"[0-9]{1,18}")
"""The commit times that Git accepts. The author of a commit can put any number of digits there, or none."""


async def merge_pull_request(git: GitRepository, number: int, base: str, head: str) -> str | None:
    """Return a commit that merges `head` into `base`, or None if they conflict. Raise GitReadError on failure.

    The forge's own merge commit is preferred, because its API knows that commit. GitHub keeps it when only the base
    moves on. Otherwise the result depends only on the two commits, so every member creates the same one.
    """
    # Unlike a revision, this pattern does not match a branch or tag that is named like the ref.
    published = await git.run_git("for-each-ref", "--format=%(objectname) %(parent)", f"refs/pull/{number}/merge")
    match published.split():
        case [merge, first, second] if second == head and await git.query_line("merge-base", first, base) == first:
            return merge
        case _:
            pass
    if await git.query_line("merge-base", base, head) is None:
        return None
    # With --stdin, conflicts are reported in the output instead of the exit code.
    try:
        output = await git.run_git("merge-tree", "--stdin", "--no-messages", stdin=f"{base} {head}\n")
    except GitReadError as error:
        raise GitReadError(
            f"cannot merge pull request #{number}: {error.message}", "pull requests need Git 2.39 or later"
        ) from None
    is_clean, tree, *_ = output.split("\0")
    if is_clean != "1":
        return None
    time = await git.query_line("log", "--max-count=1", "--format=%ct", head, "--") or ""
    identity = {**_IDENTITY, "DATE": f"@{time if _TIME.fullmatch(time) else 0} +0000"}
    environ = {f"GIT_{role}_{key}": value for role in ("AUTHOR", "COMMITTER") for key, value in identity.items()}
    message = f"Merge {head} into {base}"
    return (await git.run_git("commit-tree", "-p", base, "-p", head, "-m", message, tree, environ=environ)).strip()


async def has_commit(git: GitRepository, commit: str) -> bool:
    return await git.query_line("cat-file", "-t", commit) == "commit"


async def has_ancestor(git: GitRepository, tip: str, commit: str) -> bool:
    """Return whether `commit` is in the history of `tip`. It need not exist. Raise GitReadError on failure."""
    if await git.run_git("cat-file", "--batch-check=%(objecttype)", stdin=f"{commit}\n") != "commit\n":
        return False
    return not await git.run_git("rev-list", "--max-count=1", commit, f"^{tip}")


async def is_contained(git: GitRepository, number: int, head: str, commit: str) -> bool:
    """Return whether `commit` has all changes of `head`, also after a squash or a rebase. Raise GitReadError."""
    merge = await merge_pull_request(git, number, commit, head)
    return merge is not None and await list_changed_paths(git, commit, merge) == ()


async def list_changed_paths(git: GitRepository, base: str, head: str) -> tuple[str, ...] | None:
    """Return the paths that `head` changed since it diverged from `base`, or None if they share no history."""
    merge_base = await git.query_line("merge-base", base, head)
    if merge_base is None:
        return None
    names = await git.run_git("diff", "--name-only", "--no-renames", "--no-ext-diff", "-z", merge_base, head, "--")
    return tuple(name for name in names.split("\0") if name)
