"""The names and the default branch of a repository on this machine's disk."""

from typing import Final

from coterie.forge.repositories.git import GitRepository
from coterie.forge.repositories.pushes import BRANCH
from coterie.source.git.git_command import parse_repository_slug

_COMMON_DEFAULT_BRANCHES: Final = ("main", "master")


async def derive_repository_name(repository: GitRepository) -> str:
    """Return the `owner/name` of the origin remote, or the directory name if there is none."""
    if origin := parse_repository_slug(await repository.read_origin_url()):
        return origin
    git_dir = repository.git_dir
    return (git_dir.parent if git_dir.name == ".git" else git_dir).name.removesuffix(".git")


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
