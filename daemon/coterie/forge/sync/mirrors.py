"""Bare mirrors of the watched forge repositories."""

import base64
import os
import re
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from coterie.forge.hosts import Host
from coterie.forge.repositories.git import GitReadError, GitRepository
from coterie.forge.repositories.pushes import BRANCH, TAG
from coterie.forge.tokens import Token
from coterie.sandbox.untrusted_files import remove_tree
from coterie.source.git.git_command import GitFailed, git
from coterie.system.disk import translate_disk_errors
from coterie_protocols.errors import UserError

FETCH_S_MAX: Final = 900.0
LOCAL_S_MAX: Final = 60.0
_REFSPECS: Final = tuple(f"+{refs}*:{refs}*" for refs in (BRANCH, TAG))
_GIT_CONFIG: Final = ("http.followRedirects=false", "gc.autoDetach=false", "transfer.fsckObjects=false")
"""A redirect would leak the token to another server, and Git must not leave background processes behind."""
_DELETED_SUFFIX: Final = ".gone"
_NAME: Final = re.compile(r"[A-Za-z0-9_.-]+")


@dataclass(frozen=True, slots=True)
class RemoteRepository:
    """A repository on a forge, with its names as reported by the API."""

    host: Host
    owner: str
    name: str
    default_branch: str

    @property
    def full_name(self) -> str:
        """The name including the owner, such as `acme/app`."""
        return f"{self.owner}/{self.name}"

    @property
    def hosted_name(self) -> str:
        """The lowercase name including the host, such as `github.com/acme/app`.

        Policies and secret bindings use this name.
        """
        return f"{self.host.name}/{self.full_name}".lower()

    @property
    def canonical_name(self) -> str:
        """The repository's name in the coterie.

        On github.com, a watched clone has the same name, so the clone and the original count as one repository.
        """
        return self.full_name if self.host.name == "github.com" else self.hosted_name


@dataclass(frozen=True, slots=True)
class Mirrors:
    """The mirrors stored under `directory`."""

    directory: Path

    async def fetch(self, repository: RemoteRepository, token: Token | None) -> GitRepository:
        """Fetch all branches and tags into the repository's mirror and return the mirror.

        Raise GitReadError on failure.
        """
        if not all(_NAME.fullmatch(name) and name.strip(".") for name in (repository.owner, repository.name)):
            raise GitReadError(f"invalid repository name {repository.full_name!r}", "rename the repository")
        git_dir = (
            self.directory
            / repository.host.name.replace("/", "+")
            / repository.owner.lower()
            / f"{repository.name.lower()}.git"
        )
        url = f"{repository.host.web}/{repository.full_name}.git"
        config_args = [argument for setting in _GIT_CONFIG for argument in ("-c", setting)]
        try:
            if not (git_dir / "HEAD").exists():
                git_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
                await git("init", "--quiet", "--bare", "--template=", str(git_dir), timeout_s=LOCAL_S_MAX)
            git_dir_arg = f"--git-dir={git_dir}"
            await git(git_dir_arg, "symbolic-ref", "HEAD", BRANCH + repository.default_branch, timeout_s=LOCAL_S_MAX)
            fetch = ("fetch", "--quiet", "--prune", "--no-tags", "--no-write-fetch-head", "--no-recurse-submodules")
            await git(
                *config_args,
                git_dir_arg,
                *fetch,
                "--",
                url,
                *_REFSPECS,
                timeout_s=FETCH_S_MAX,
                env=_build_auth_environment(repository.host, token),
            )
            os.utime(git_dir)  # mark the mirror as used, even if Git wrote nothing
        except GitFailed as error:
            message = token.redact(str(error)) if token else str(error)
            raise GitReadError(
                f"{repository.hosted_name}: {message}", "check that the token may read the repository's contents"
            ) from None
        except OSError as error:
            raise UserError(f"{git_dir}: {error.strerror}", "check the free disk space") from None
        return GitRepository(git_dir)

    def prune_unused(self, before_s: float) -> None:
        """Delete the mirrors that have not been fetched since the Unix time `before_s`.

        A deleted mirror is fetched again when needed. Raise DiskFailed on a disk error.
        """
        with translate_disk_errors(self.directory):
            for git_dir in self.directory.glob("*/*/*.git"):
                if git_dir.stat().st_mtime < before_s:
                    # Renaming is atomic, so a concurrent fetch never sees a partial mirror.
                    git_dir.rename(git_dir.with_suffix(_DELETED_SUFFIX))
            for deleted_dir in self.directory.glob(f"*/*/*{_DELETED_SUFFIX}"):
                remove_tree(deleted_dir)


def _build_auth_environment(host: Host, token: Token | None) -> Mapping[str, str]:
    """Return environment variables that make Git send the token to this host only.

    The token must not be on the command line, which all users can read.
    """
    if token is None:
        return {}
    credentials = f"x-access-token:{token.value}" if host.kind == "github" else f"{token.value}:x-oauth-basic"
    index = int(os.environ.get("GIT_CONFIG_COUNT") or 0)
    return {
        "GIT_CONFIG_COUNT": str(index + 1),
        f"GIT_CONFIG_KEY_{index}": f"http.{host.web}/.extraHeader",
        f"GIT_CONFIG_VALUE_{index}": f"Authorization: Basic {base64.b64encode(credentials.encode()).decode()}",
    }
