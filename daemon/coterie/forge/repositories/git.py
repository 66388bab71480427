"""Git queries on a bare or non-bare repository. Its content is read with its configuration disabled."""

from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from coterie.source.git.git_command import GitFailed, git
from coterie.source.git.git_view import OURS_ALONE, git_view
from coterie_protocols.errors import UserError

GIT_S_MAX: Final = 60.0


class Unreadable(UserError):
    """Git failed, is not installed or timed out. The message contains Git's error output."""

    code = "repository-unreadable"


@dataclass(frozen=True, slots=True)
class Repository:
    """A repository, identified by its Git directory (`.git`, or the repository itself if it is bare)."""

    git_dir: Path

    async def ask(self, *arguments: str, stdin: str = "", environ: Mapping[str, str] | None = None) -> str:
        """Run Git without the repository's configuration and return its output. Raise GitReadError on failure."""
        with git_view(self.git_dir) as view:
            return await _ask(f"--git-dir={view}", *arguments, stdin=stdin, environ={**OURS_ALONE, **(environ or {})})

    async def find(self, *arguments: str) -> str | None:
        """Run Git and return the first line of its output, or None if it fails or prints nothing."""
        try:
            return (await self.ask(*arguments)).partition("\n")[0] or None
        except Unreadable:
            return None

    async def origin(self) -> str:
        """Return the configured URL of the `origin` remote, or an empty string if there is none."""
        return await self._configured("config", "--get", "remote.origin.url")

    async def is_bare(self) -> bool:
        return await self._configured("rev-parse", "--is-bare-repository") == "true"

    async def _configured(self, *arguments: str) -> str:
        """Run a Git command that reads the configuration but does not start any program named in it."""
        try:
            return (await _ask(f"--git-dir={self.git_dir}", *arguments)).partition("\n")[0]
        except Unreadable:
            return ""


async def open_repository(directory: Path) -> Repository:
    """Return the repository that contains `directory`. Raise GitReadError on failure."""
    return Repository(Path((await _ask("-C", str(directory), "rev-parse", "--absolute-git-dir")).removesuffix("\n")))


async def _ask(*arguments: str, stdin: str = "", environ: Mapping[str, str] | None = None) -> str:
    try:
        return await git(*arguments, timeout_s=GIT_S_MAX, env=environ, stdin=stdin)
    except GitFailed as error:
        raise Unreadable(str(error).removeprefix("fatal: "), "run `git log` in the repository to check it") from None
