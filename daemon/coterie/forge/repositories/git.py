"""Asks git about a repository, bare or not: what its configuration says, and without that what is in it."""

from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from coterie.source.git.git_command import GitFailed, git
from coterie.source.git.git_view import OURS_ALONE, git_view
from coterie_protocols.errors import UserError

GIT_S_MAX: Final = 60.0


class Unreadable(UserError):
    """Git refuses, is absent, or takes too long; the message has its own words."""

    code = "repository-unreadable"


@dataclass(frozen=True, slots=True)
class Repository:
    """A repository by its git directory (`.git`, or the folder itself where it is bare)."""

    git_dir: Path

    async def ask(self, *arguments: str, stdin: str = "", environ: Mapping[str, str] | None = None) -> str:
        """Runs git without the repository's configuration, and returns its output. Raises Unreadable."""
        with git_view(self.git_dir) as view:
            return await _ask(f"--git-dir={view}", *arguments, stdin=stdin, environ={**OURS_ALONE, **(environ or {})})

    async def find(self, *arguments: str) -> str | None:
        """The first line that git prints; None where it knows no answer."""
        try:
            return (await self.ask(*arguments)).partition("\n")[0] or None
        except Unreadable:
            return None

    async def origin(self) -> str:
        """The URL of its remote, as it is configured; empty without one."""
        return await self._configured("config", "--get", "remote.origin.url")

    async def is_bare(self) -> bool:
        """Has it no work tree?"""
        return await self._configured("rev-parse", "--is-bare-repository") == "true"

    async def _configured(self, *arguments: str) -> str:
        """Runs a command that reads the configuration, and starts nothing that is named there."""
        try:
            return (await _ask(f"--git-dir={self.git_dir}", *arguments)).partition("\n")[0]
        except Unreadable:
            return ""


async def open_repository(folder: Path) -> Repository:
    """The repository to which `folder` belongs. Raises Unreadable."""
    return Repository(Path((await _ask("-C", str(folder), "rev-parse", "--absolute-git-dir")).removesuffix("\n")))


async def _ask(*arguments: str, stdin: str = "", environ: Mapping[str, str] | None = None) -> str:
    try:
        return await git(*arguments, timeout_s=GIT_S_MAX, env=environ, stdin=stdin)
    except GitFailed as error:
        raise Unreadable(str(error).removeprefix("fatal: "), "try `git log` there") from None
