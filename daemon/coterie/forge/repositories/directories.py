"""The names and the default branch of a repository on this machine's disk."""

from typing import Final

from coterie.forge.events.pushes import BRANCH
from coterie.forge.repositories.git import GitRepository
from coterie.source.git.repository_names import derive_full_name

_COMMON_DEFAULT_BRANCHES: Final = ("main", "master")


async def derive_repository_name(repository: GitRepository) -> str:
    """Return the default name of a repository, which is the name that its clones derive."""
    origin, is_bare = await repository.read_origin_url(), await repository.is_bare()
    return derive_full_name(str(repository.git_dir), origin, is_bare=is_bare)


async def find_default_branch(repository: GitRepository) -> str:
    """Return the branch that a new clone would check out.

    For a bare repository, this is HEAD. For a clone, it is the HEAD of `origin`.
    """
    if not await repository.is_bare():
        if remote := await repository.query_line("symbolic-ref", "-q", "refs/remotes/origin/HEAD"):
            return remote.removeprefix("refs/remotes/origin/")
        for name in _COMMON_DEFAULT_BRANCHES:
            if await repository.query_line("rev-parse", "--verify", "-q", BRANCH + name):
                return name
    return (await repository.query_line("symbolic-ref", "-q", "HEAD") or "").removeprefix(BRANCH)


async def find_root_commit(repository: GitRepository, branch: str) -> str:
    """Return the first commit of a branch, which all clones share, or an empty string if it has no commits."""
    return await repository.query_line("rev-list", "--first-parent", "--max-parents=0", BRANCH + branch, "--") or ""
