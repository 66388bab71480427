"""Bare mirrors of remote repositories."""

import os
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final
from weakref import WeakValueDictionary

import trio

from coterie.actions.runner.job_helpers.git.git_program import build_init_options
from coterie.forge.credentials.tokens import Token, build_git_authorization
from coterie.forge.events.pushes import BRANCH, TAG
from coterie.forge.hosts import Host
from coterie.forge.repositories.git import GitReadError, GitRepository
from coterie.sandbox.untrusted_files import remove_tree
from coterie.source.git.git_command import GitFailed, git
from coterie.system.disk import translate_disk_errors
from coterie_protocols.errors import UserError
from coterie_protocols.scheduling.repositories import Repository, RepositoryMode, derive_repository_id

FETCH_S_MAX: Final = 900.0
LOCAL_S_MAX: Final = 60.0
_REFSPECS: Final = tuple(f"+{refs}*:{refs}*" for refs in (BRANCH, TAG))
_GIT_CONFIG: Final = ("http.followRedirects=false", "gc.autoDetach=false", "transfer.fsckObjects=false")
"""A redirect would leak the token to another server, and Git must not leave background processes behind."""
_CONFIG_ARGUMENTS: Final = tuple(argument for setting in _GIT_CONFIG for argument in ("-c", setting))
_DELETED_SUFFIX: Final = ".gone"
_ADDED_DIR: Final = "+added"
_OTHER_OBJECT_FORMAT: Final = re.compile("mismatched algorithms|does not support this repository's object format")
_NAME: Final = re.compile(r"[A-Za-z0-9_.-]+")


@dataclass(frozen=True, slots=True)
class RemoteRepository:
    """A repository on a forge, with its names as reported by the API."""

    host: Host
    owner: str
    name: str
    default_branch: str
    host_id: str = ""
    is_private: bool = True
    owner_id: str = ""

    @property
    def id(self) -> str:
        """The ID of the repository's record."""
        return derive_repository_id("forge", self.host.name, self.host_id or self.hosted_name)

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

    def build_record(self, mode: RepositoryMode) -> Repository:
        return Repository(
            id=self.id,
            name=self.hosted_name,
            mode=mode,
            host_type=self.host.kind,
            full_name=self.full_name,
            url=f"{self.host.web}/{self.full_name}.git",
            server_url=self.host.web,
            api_url=self.host.api,
            host_id=self.host_id,
            default_branch=self.default_branch,
            visibility="private" if self.is_private else "public",
            owner=f"{self.owner} {self.owner_id}" if self.owner_id else "",
        )


@dataclass(frozen=True, slots=True)
class Mirrors:
    """The mirrors stored under `directory`."""

    directory: Path
    _locks: WeakValueDictionary[Path, trio.Lock] = field(default_factory=WeakValueDictionary[Path, trio.Lock])
    """Git fails if another fetch updates the same ref, as that of a migration or a dispatch would during a poll."""

    def locate(self, repository: Repository) -> Path:
        """Return the path of a repository's mirror. An added repository keeps it when it is renamed."""
        if repository.mode == "added":
            return self.directory / _ADDED_DIR / repository.host_type / f"{repository.id}.git"
        host = repository.name.removesuffix(f"/{repository.full_name.lower()}")
        return self.directory / host.replace("/", "+") / f"{repository.full_name.lower()}.git"

    async def fetch(self, repository: RemoteRepository, token: Token | None) -> GitRepository:
        """Fetch all branches and tags of a repository on a forge. Raise GitReadError on failure."""
        return await self.fetch_record(repository.build_record("discovered"), repository.host, token)

    async def fetch_record(
        self, repository: Repository, host: Host | None, token: Token | None, refspecs: Sequence[str] = ()
    ) -> GitRepository:
        """Fetch `refspecs`, or else all branches and tags, and return the mirror. Raise GitReadError on failure."""
        parts = repository.full_name.split("/")
        if host is not None and (
            len(parts) != 2 or not all(_NAME.fullmatch(part) and part.strip(".") for part in parts)
        ):
            raise GitReadError(f"invalid repository name {repository.full_name!r}", "rename the repository")
        async with self._locks.setdefault(self.locate(repository), trio.Lock()):
            return await self._update(repository, host, token, refspecs)

    async def _update(
        self, repository: Repository, host: Host | None, token: Token | None, refspecs: Sequence[str]
    ) -> GitRepository:
        git_dir = self.locate(repository)
        env = _build_auth_environment(host, token) if host else {}
        try:
            try:
                await _fetch(git_dir, repository, refspecs, env)
            except GitFailed as error:
                if not _OTHER_OBJECT_FORMAT.search(str(error)):
                    raise
                # The format is not known in advance: an empty repository has no ID that would show it.
                refs = await git(*_CONFIG_ARGUMENTS, "ls-remote", "--", repository.url, timeout_s=LOCAL_S_MAX, env=env)
                await trio.to_thread.run_sync(remove_tree, git_dir)
                await _fetch(git_dir, repository, refspecs, env, build_init_options(refs.partition("\t")[0]))
            os.utime(git_dir)  # mark the mirror as used, even if Git wrote nothing
        except GitFailed as error:
            message = token.redact(str(error)) if token else str(error)
            reader = "the token" if host else "the daemon's user"
            raise GitReadError(
                f"{repository.name}: {message}", f"check that {reader} may read the repository's contents"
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


async def _fetch(
    git_dir: Path,
    repository: Repository,
    refspecs: Sequence[str],
    env: Mapping[str, str],
    init_options: Sequence[str] = (),
) -> None:
    """Fetch into a mirror, creating it if necessary. Raise GitFailed or OSError on failure."""
    git_dir_arg, head = f"--git-dir={git_dir}", BRANCH + repository.default_branch
    if not (git_dir / "HEAD").exists():
        os.makedirs(git_dir, mode=0o700, exist_ok=True)
        await git("init", "--quiet", "--bare", "--template=", *init_options, str(git_dir), timeout_s=LOCAL_S_MAX)
    if repository.default_branch and (git_dir / "HEAD").read_bytes() != f"ref: {head}\n".encode():
        await git(git_dir_arg, "symbolic-ref", "HEAD", head, timeout_s=LOCAL_S_MAX)
    fetch = ("fetch", "--quiet", "--prune", "--no-tags", "--no-write-fetch-head", "--no-recurse-submodules")
    source = ("--", repository.url, *(refspecs or _REFSPECS))
    await git(*_CONFIG_ARGUMENTS, git_dir_arg, *fetch, *source, timeout_s=FETCH_S_MAX, env=env)


async def find_remote_default_branch(url: str) -> str:
    """Return the branch that HEAD names on a Git server, or an empty string. Raise GitReadError on failure."""
    try:
        output = await git(*_CONFIG_ARGUMENTS, "ls-remote", "--symref", "--", url, "HEAD", timeout_s=LOCAL_S_MAX)
    except GitFailed as error:
        raise GitReadError(f"{url}: {error}", "check that the daemon's user can clone it") from None
    match = re.search(f"^ref: {BRANCH}(.+)\tHEAD$", output, re.MULTILINE)
    return match[1] if match else ""


def _build_auth_environment(host: Host, token: Token | None) -> Mapping[str, str]:
    """Return environment variables that make Git send the token to this host only.

    The token must not be on the command line, which all users can read.
    """
    if token is None:
        return {}
    index = int(os.environ.get("GIT_CONFIG_COUNT") or 0)
    return {
        "GIT_CONFIG_COUNT": str(index + 1),
        f"GIT_CONFIG_KEY_{index}": f"http.{host.web}/.extraHeader",
        f"GIT_CONFIG_VALUE_{index}": f"Authorization: {build_git_authorization(host, token)}",
    }
