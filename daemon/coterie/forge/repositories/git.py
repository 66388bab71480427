"""Git queries on a bare or non-bare repository. The repository's git config is ignored when reading commits."""

from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from coterie.source.git.git_command import GitFailed, git
from coterie.source.git.git_view import LOCAL_CONFIG_ONLY_ENV, git_view
from coterie_protocols.errors import UserError

GIT_S_MAX: Final = 60.0


class GitReadError(UserError):
    """Git failed, is not installed or timed out. The message contains Git's error output."""

    code = "repository-unreadable"


@dataclass(frozen=True, slots=True)
class GitRepository:
    """A repository, identified by its Git directory (`.git`, or the repository itself if it is bare)."""

    git_dir: Path

    async def run_git(self, *arguments: str, stdin: str = "", environ: Mapping[str, str] | None = None) -> str:
        """Run Git without the repository's configuration and return its output. Raise GitReadError on failure."""
        with git_view(self.git_dir) as view:
            return await _run_git(
                f"--git-dir={view}", *arguments, stdin=stdin, environ={**LOCAL_CONFIG_ONLY_ENV, **(environ or {})}
            )

    async def query_line(self, *arguments: str) -> str | None:
        """Run Git and return the first line of its output, or None if it fails or prints nothing."""
        try:
            return (await self.run_git(*arguments)).partition("\n")[0] or None
        except GitReadError:
            return None

    async def read_origin_url(self) -> str:
        """Return the configured URL of the `origin` remote, or an empty string if there is none."""
        return await self._query_config("config", "--get", "remote.origin.url")

    async def is_bare(self) -> bool:
        return await self._query_config("rev-parse", "--is-bare-repository") == "true"

    async def _query_config(self, *arguments: str) -> str:
        """Run a Git command that reads the configuration but does not start any program named in it."""
        try:
            return (await _run_git(f"--git-dir={self.git_dir}", *arguments)).partition("\n")[0]
        except GitReadError:
            return ""


async def open_repository(directory: Path) -> GitRepository:
    """Return the repository that contains `directory`. Raise GitReadError on failure."""
    return GitRepository(
        Path((await _run_git("-C", str(directory), "rev-parse", "--absolute-git-dir")).removesuffix("\n"))
    )


async def _run_git(*arguments: str, stdin: str = "", environ: Mapping[str, str] | None = None) -> str:
    try:
        return await git(*arguments, timeout_s=GIT_S_MAX, env=environ, stdin=stdin)
    except GitFailed as error:
        raise GitReadError(str(error).removeprefix("fatal: "), "run `git log` in the repository to check it") from None
