"""Keeps a bare copy of each repository that is looked after, into which git fetches what was pushed."""

import base64
import os
import re
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from coterie.forge.hosts import Host
from coterie.forge.repositories.git import Repository, Unreadable
from coterie.forge.repositories.pushes import BRANCH, TAG
from coterie.forge.tokens import Token
from coterie.sandbox.untrusted_files import remove_tree
from coterie.source.git.git_command import GitFailed, git
from coterie.system.disk import disk_errors
from coterie_protocols.errors import UserError

FETCH_S_MAX: Final = 900.0
LOCAL_S_MAX: Final = 60.0
_REFS: Final = tuple(f"+{refs}*:{refs}*" for refs in (BRANCH, TAG))
_OURS: Final = ("http.followRedirects=false", "gc.autoDetach=false", "transfer.fsckObjects=false")
"""A redirect would take the token to another server; and what git starts must end with it."""
_GONE: Final = ".gone"
_NAME: Final = re.compile(r"[A-Za-z0-9_.-]+")


@dataclass(frozen=True, slots=True)
class RepositoryPlace:
    """A repository at its host, by the names that the API has for it."""

    host: Host
    owner: str
    name: str
    default_branch: str

    @property
    def full_name(self) -> str:
        """The name with its owner, such as `acme/app`."""
        return f"{self.owner}/{self.name}"

    @property
    def hosted_name(self) -> str:
        """The name with its host in lower case, such as `github.com/acme/app`: that of policies and of bound values."""
        return f"{self.host.name}/{self.full_name}".lower()

    @property
    def known_as(self) -> str:
        """Its name in the coterie: for github.com that of a watched clone, so that both are one."""
        return self.full_name if self.host.name == "github.com" else self.hosted_name


@dataclass(frozen=True, slots=True)
class Mirrors:
    """The copies below `folder`."""

    folder: Path

    async def fetch(self, place: RepositoryPlace, token: Token | None) -> Repository:
        """The copy, with all branches and tags as they are at the host now. Raises Unreadable."""
        if not all(_NAME.fullmatch(name) and name.strip(".") for name in (place.owner, place.name)):
            raise Unreadable(f"{place.full_name!r} is no name of a repository", "rename it")
        git_dir = self.folder / place.host.name.replace("/", "+") / place.owner.lower() / f"{place.name.lower()}.git"
        url = f"{place.host.web}/{place.full_name}.git"
        ours = [word for setting in _OURS for word in ("-c", setting)]
        try:
            if not (git_dir / "HEAD").exists():
                git_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
                await git("init", "--quiet", "--bare", "--template=", str(git_dir), timeout_s=LOCAL_S_MAX)
            there = f"--git-dir={git_dir}"
            await git(there, "symbolic-ref", "HEAD", BRANCH + place.default_branch, timeout_s=LOCAL_S_MAX)
            fetch = ("fetch", "--quiet", "--prune", "--no-tags", "--no-write-fetch-head", "--no-recurse-submodules")
            await git(
                *ours, there, *fetch, "--", url, *_REFS, timeout_s=FETCH_S_MAX, env=_with_token(place.host, token)
            )
            os.utime(git_dir)  # it is in use, whatever git wrote there
        except GitFailed as error:
            said = token.hidden_in(str(error)) if token else str(error)
            raise Unreadable(f"{place.hosted_name}: {said}", "may the token read its contents?") from None
        except OSError as error:
            raise UserError(f"{git_dir}: {error.strerror}", "is the disk full?") from None
        return Repository(git_dir)

    def forget_unused(self, before_s: float) -> None:
        """Removes copies into which nobody has fetched since a Unix time; they can be had again. Raises DiskFailed."""
        with disk_errors(self.folder):
            for git_dir in self.folder.glob("*/*/*.git"):
                if git_dir.stat().st_mtime < before_s:
                    git_dir.rename(git_dir.with_suffix(_GONE))  # at once, for who looks for it now
            for gone in self.folder.glob(f"*/*/*{_GONE}"):
                remove_tree(gone)


def _with_token(host: Host, token: Token | None) -> Mapping[str, str]:
    """The environment in which git shows the token to this host alone; command lines can be read by all users."""
    if token is None:
        return {}
    pair = f"x-access-token:{token.value}" if host.kind == "github" else f"{token.value}:x-oauth-basic"
    known = int(os.environ.get("GIT_CONFIG_COUNT") or 0)
    return {
        "GIT_CONFIG_COUNT": str(known + 1),
        f"GIT_CONFIG_KEY_{known}": f"http.{host.web}/.extraHeader",
        f"GIT_CONFIG_VALUE_{known}": f"Authorization: Basic {base64.b64encode(pair.encode()).decode()}",
    }
