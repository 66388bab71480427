"""Locates the actions of other repositories: in an override directory, in a Git mirror, or at their Git URL.

Fetched actions are stored under `cache`, in one bare repository per commit:

    cache/owner/name/<commit>.git           created atomically and never modified
    cache/owner/name/<commit>.git/public    the URL from which the commit was fetched without credentials
    cache/owner/name/refs/<ref>             the last known commit and full ref of a name, for offline use
    cache/owner/name/refs/@public           the URL from which the repository was last read without credentials

A commit without `public` may be private: it was fetched with credentials, or by an older release. Untrusted jobs fetch
it again, into `cache/owner/name@public`. The commits that were shared with only some repositories are under
`cache/owner/name@shared`, and are never used offline.
"""

import os
import re
import shutil
import tempfile
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final
from urllib.parse import quote, urlsplit

import trio

from coterie.actions.runner.actions.action_errors import ActionNotFound, ActionUnreachable, TemporaryFetchError
from coterie.actions.runner.actions.action_git import (
    FETCH_S_MAX,
    PUBLIC_COMMIT_MARKER,
    STAGING_PREFIX,
    LocalCommit,
    MissingRef,
    check_out,
    fetch_once,
    resolve_local_ref,
    resolve_remote_ref,
)
from coterie.actions.runner.jobs.job_trace import JobTrace
from coterie.formats.hosts import is_loopback_host
from coterie.formats.secret_url import redact_user_info
from coterie.sandbox.untrusted_files import is_free_of_symlinks, move_directory_into
from coterie.source.git.anonymous import build_anonymous_environment, build_authorization_environment
from coterie.source.git.git_command import GitFailed
from coterie.system.symlinks import path_exists
from coterie_protocols.dialects import DIALECTS
from coterie_protocols.formats.commit_ids import is_commit_id
from coterie_protocols.workflow.planning.static_contexts import SERVER_URL
from coterie_protocols.workflow.run_metadata import RunMetadata
from coterie_protocols.workflow.syntax.action_reference import RepositoryAction

PUBLIC_HOSTS: Final = ("code.forgejo.org", "data.forgejo.org", "codeberg.org", "gitea.com")
"""The hosts that untrusted jobs may name in `uses`. Any other could be on this machine's own network."""
FILE_NAME_BYTES_MAX: Final = 230
"""Owners and refs become the names of files, which have at most 255 bytes including the affixes added here."""
_NAME: Final = re.compile(r"(?!\.\.?$)[\w.-]{1,200}", re.ASCII)
_REF: Final = re.compile(r"(?!-|\.\.?$)[\w./+#-]+")
_NO_NETWORK: Final = re.compile(
    "Could not resolve|Couldn't connect|Failed to connect|Connection (?:refused|timed out|reset)|Network is unreachable"
    "|No route to host|git timed out after",
)
"""Git errors that indicate a network failure rather than a server error."""
_TEMPORARY: Final = re.compile(
    rf"{_NO_NETWORK.pattern}|(?:returned error:|HTTP|HTTP code|failed, response) (?:408|429|5\d\d)|RPC failed; curl"
    "|Empty reply from server|Operation timed out|early EOF|hung up unexpectedly|non-properly terminated"
)
_ACCESS_DENIED: Final = re.compile(
    "Authentication failed|could not read (?:Username|Password)|repository '.*' not found|returned error: 40[134]"
    "|transport '.*' not allowed"
)
_USER_INFO: Final = re.compile(r"(?<=://)[^/]*@")
_REMOTE_URLS: Final = ("https://", "http://", "git://", "ssh://")
_PUBLIC_MARKER: Final = "refs/@public"
_CREDENTIALS_HINT: Final = (
    "Actions are fetched without this machine's Git credentials. For a private action, set action_mirrors, or set "
    "action_credentials: true to use them for trusted jobs"
)
_UNTRUSTED_CERTIFICATE: Final = re.compile("certificate (?:verification failed|problem|signer not trusted)")
_CERTIFICATE_HINT: Final = (
    "If the server has a private certificate authority, add that to this machine's trust store, or name its file in "
    "Git's http.sslCAInfo or in the daemon's GIT_SSL_CAINFO"
)
WITHHELD_HINT: Final = (
    "Jobs from forks and Dependabot cannot use this machine's mirrors, overrides or credentials. If its mirrors and "
    "overrides contain nothing private, set action_mirrors_public: true"
)


class _AccessDenied(ActionNotFound):
    """The action's repository is private or does not exist."""


@dataclass(frozen=True, slots=True)
class PrivateRemote:
    """The URL of a private repository, and the Authorization header with which the server may grant access."""

    url: str
    authorization: str = field(repr=False)


RemoteFinder = Callable[[str], Awaitable[PrivateRemote | None]]
"""Returns the remote for `owner/name`, if that may be shared with the workflow's own repository."""


@dataclass(frozen=True, slots=True)
class ActionSources:
    """The locations from which actions are obtained.

    `overrides` maps `owner/name@ref` to directories. `mirrors` contains Git repositories as owner/name or
    owner/name.git. `url` is the base URL to which `/owner/name` is appended; nothing is fetched unless both `url` and
    `cache` are set. `runner_dir` contains the runner program for `coterie/runner`. Steps whose action matches a pattern
    in `skipped` do not run.

    Fetches are anonymous unless `uses_credentials` is set. `are_mirrors_public` gives the mirrors, the overrides and a
    `file://` URL to untrusted jobs too. Only `for_untrusted` clears `is_trusted`, and sets `has_withheld`.
    """

    overrides: Mapping[str, Path] = field(default_factory=dict[str, Path])
    mirrors: Path | None = None
    url: str = ""
    cache: Path | None = None
    runner_dir: Path | None = None
    skipped: tuple[str, ...] = ()
    ignores_unknown_lock: bool = False
    """Whether a job runs without pins if its lockfile has an unknown version."""
    uses_credentials: bool = False
    are_mirrors_public: bool = False
    is_trusted: bool = True
    has_withheld: bool = False
    find_shared: RemoteFinder | None = None
    forge_url: str = ""
    owner: str = ""
    """The owner of the run's repository on `forge_url`. Only its repositories can be shared with the run."""
    trace: JobTrace | None = field(default=None, compare=False)
    commits: dict[str, LocalCommit] | None = field(default=None, compare=False)
    """If set, receives the commit of each downloaded `RepositoryAction.version`."""
    pins: Mapping[str, str] = field(default_factory=dict[str, str])
    """The commit to download for a `RepositoryAction.version`, wherever its ref points now."""

    def with_shared(self, find_shared: RemoteFinder | None, run: RunMetadata) -> "ActionSources":
        """Return the sources for a run that can use what `find_shared` provides."""
        owner = run.repository.partition("/")[0].lower() if run.host_type in DIALECTS else ""
        return replace(self, find_shared=find_shared, forge_url=run.server_url or SERVER_URL, owner=owner)

    def for_untrusted(self) -> "ActionSources":
        """Return the sources for a job that may read only what is public."""
        public = replace(self, url=_USER_INFO.sub("", self.url), uses_credentials=False, is_trusted=False)
        is_remote = self.url.startswith(_REMOTE_URLS)
        if self.are_mirrors_public or not (self.overrides or self.mirrors or (self.url and not is_remote)):
            return public
        return replace(public, overrides={}, mirrors=None, url=public.url if is_remote else "", has_withheld=True)

    def find_override(self, action: RepositoryAction) -> Path | None:
        """Return the directory that overrides the action's repository, if any."""
        for name, directory in self.overrides.items():
            repository, _, ref = re.sub("^https?://", "", name).removeprefix("github.com/").partition("@")
            if f"{repository.lower()}@{ref}" == action.version:
                return directory
        return None

    async def download(
        self, action: RepositoryAction, directory: Path, write: Callable[[str], None], staging_dir: Path | None = None
    ) -> Path:
        """Copy the action's repository under `directory`, where steps can use and modify it, and return its path.

        `directory` contains no symlinks unless a step has created them. If steps may be running, pass `staging_dir`: a
        directory on the same file system that steps cannot access. Raise ActionNotFound on failure.
        """
        _check_name(action)
        dest = directory / _get_owner_dir(action) / action.name / quote(action.ref, safe="")
        if is_free_of_symlinks(dest) and path_exists(dest):
            return dest
        if staging_dir is None:
            os.makedirs(directory, exist_ok=True)
        with tempfile.TemporaryDirectory(
            prefix=STAGING_PREFIX, dir=staging_dir or directory, ignore_cleanup_errors=True
        ) as temp_dir:
            await self._write_files(action, Path(temp_dir) / "it", write)
            try:
                move_directory_into(Path(temp_dir) / "it", directory, dest.relative_to(directory).parts)
            except (NotADirectoryError, FileNotFoundError):
                raise ActionNotFound(f"Unable to download action `{action}`: a step has replaced {dest}") from None
        return dest

    async def _write_files(self, action: RepositoryAction, dest: Path, write: Callable[[str], None]) -> None:
        """Write the action's files to `dest`, which must not exist."""
        override = self.find_override(action)
        if override is not None:
            write(f"Use '{override}' as action repository '{action.repository}@{action.ref}'")
            if self.trace is not None:
                self.trace.block(f"its machine overrides {action.repository}")
            await trio.to_thread.run_sync(_copy, override, dest)
            return
        commit = await self._resolve_commit(replace(action, ref=self.pins.get(action.version) or action.ref), write)
        if self.commits is not None:
            self.commits[action.version] = commit
        if self.trace is not None and action.ref != commit.id:
            self.trace.record_input(f"action {action}", commit.id)
        write(f"Download action repository '{action.repository}@{action.ref}' (SHA:{commit.id})")
        try:
            os.mkdir(dest)
            await check_out(commit, dest)
        except GitFailed as error:
            raise ActionNotFound(f"Unable to read action `{action}`: {error}") from None

    async def find_commit(self, action: RepositoryAction) -> str:
        """Return the commit that a job would get now. Raise ActionNotFound on failure."""
        _check_name(action)
        return (await self._resolve_commit(action, lambda _: None)).id

    async def _resolve_commit(self, action: RepositoryAction, write: Callable[[str], None]) -> LocalCommit:
        if action.host and not self.is_trusted and (action.host not in PUBLIC_HOSTS or action.scheme != "https"):
            raise ActionNotFound(
                f"Unable to resolve action `{action}`: untrusted jobs can use only {', '.join(PUBLIC_HOSTS)} over HTTPS"
            )
        mirror = None if action.host else self.find_mirror(action.owner, action.name)
        if mirror is not None:
            try:
                return await resolve_local_ref(mirror, action)
            except GitFailed as error:
                raise ActionNotFound(f"Unable to resolve action `{action}` in {mirror}: {error}") from None
        if not self.url or self.cache is None:
            raise ActionNotFound(
                f"Unable to resolve action `{action}`: it is not built in, this machine has no mirror of it, and "
                f"fetching is disabled{'' if self.url else ' by an empty `action_url`'}. {self._format_hint(action)}"
            )
        cache_dir = self.cache / _get_owner_dir(action).lower() / action.name.lower()
        # On another server than the run's forge, the owner's name may be someone else's.
        is_local = (
            not action.host and self._is_owners(action) and self.forge_url not in (SERVER_URL, self.url.rstrip("/"))
        )
        if is_local and (commit := await self._fetch_if_shared(action, cache_dir)):
            return commit
        try:
            return await self._fetch_cached(action, cache_dir, write)
        except _AccessDenied:
            if is_local or (commit := await self._fetch_if_shared(action, cache_dir)) is None:
                raise
            return commit

    async def _fetch_if_shared(self, action: RepositoryAction, cache_dir: Path) -> LocalCommit | None:
        remote = await self.find_shared(action.repository) if self.find_shared and self._is_on_forge(action) else None
        return await _fetch_shared(remote, action, cache_dir.with_name(f"{cache_dir.name}@shared")) if remote else None

    def _is_on_forge(self, action: RepositoryAction) -> bool:
        return not action.host or f"{action.scheme}://{action.host}" == self.forge_url.lower()

    def _is_owners(self, action: RepositoryAction) -> bool:
        return action.owner.lower() == self.owner and self._is_on_forge(action)

    def find_mirror(self, owner: str, name: str) -> Path | None:
        """Return the Git directory of a mirrored repository, if any. `owner` and `name` may be untrusted input."""
        if self.mirrors is None or not (_NAME.fullmatch(owner) and _NAME.fullmatch(name)):
            return None
        for directory in (f"{name}.git", name):
            path = self.mirrors / owner / directory
            if (path / ".git").exists():
                return path / ".git"
            if (path / "HEAD").exists():
                return path
        return None

    async def _fetch_cached(
        self, action: RepositoryAction, cache_dir: Path, write: Callable[[str], None]
    ) -> LocalCommit:
        server = f"{action.scheme}://{action.host}" if action.host else self.url.rstrip("/")
        url = f"{server}/{action.repository}"
        ref_file, marker = cache_dir / "refs" / quote(action.ref, safe=""), cache_dir / _PUBLIC_MARKER
        plain_url, pinned = _USER_INFO.sub("", url), action.ref if is_commit_id(action.ref) else ""
        is_public = _is_marked(marker, plain_url)
        has_credentials = self.uses_credentials or url != plain_url
        commit = ref = pinned if is_public or has_credentials else ""
        try:
            if not commit:
                commit, ref = await resolve_remote_ref(url, action, await self._build_environment())
                if not is_public and not has_credentials:
                    _write_atomically(marker, plain_url)
        except GitFailed as error:
            if isinstance(error, MissingRef):  # a withdrawn version must not return during an outage either
                ref_file.unlink(missing_ok=True)
            commit, ref = (pinned, pinned) if pinned else _read_last_resolution(ref_file, action)
            if is_denied := _ACCESS_DENIED.search(str(error)):
                marker.unlink(missing_ok=True)
            if is_denied or not (is_public or self.is_trusted) or not (cache_dir / f"{commit}.git").exists():
                raise self._build_fetch_error(f"Unable to resolve action `{action}`: {error}", action) from None
            if not pinned:
                shown_url = redact_user_info(plain_url)  # an unescaped `/` in a password leaves it in the URL
                write(f"##[warning]cannot reach {shown_url} ({error}); using the last fetched version of '{action}'")
        if has_credentials and not (cache_dir / f"{commit}.git").exists():
            marker.unlink(missing_ok=True)  # the repository may have become private
        git_dir = cache_dir / f"{commit}.git"
        if not self.is_trusted and git_dir.exists() and not _is_marked(git_dir / PUBLIC_COMMIT_MARKER, plain_url):
            cache_dir = cache_dir.with_name(f"{cache_dir.name}@public")
        try:
            git_dir = await fetch_once(url, commit, cache_dir, self._build_environment, is_public=not has_credentials)
        except GitFailed as error:
            raise self._build_fetch_error(f"Unable to fetch action `{action}`: {error}", action) from None
        _write_atomically(ref_file, f"{commit} {ref}")
        return LocalCommit(git_dir, commit, ref, _USER_INFO.sub("", server) if server.startswith(_REMOTE_URLS) else "")

    async def _build_environment(self) -> Mapping[str, str] | None:
        return None if self.uses_credentials else await build_anonymous_environment()

    def _build_fetch_error(self, message: str, action: RepositoryAction) -> ActionNotFound:
        is_denied = _ACCESS_DENIED.search(message)
        error_class = (
            ActionUnreachable if _NO_NETWORK.search(message) else _AccessDenied if is_denied else _classify(message)
        )
        if is_denied and self.is_trusted and self.find_shared and self._is_owners(action):
            command = f"coterie repository add {self.forge_url}/{action.repository} --share-workflows"
            return error_class(
                f"Unable to resolve action `{action}`. It is private or does not exist. A public repository can "
                f"never use a private one. To let its owner's private repositories use it, run: {command}"
            )
        hint = f"{_CREDENTIALS_HINT}. " if is_denied and self.is_trusted and not self.uses_credentials else ""
        if _UNTRUSTED_CERTIFICATE.search(message):
            hint = f"{_CERTIFICATE_HINT}. "
        return error_class(f"{message}. {hint}{self._format_hint(action)}")

    def _format_hint(self, action: RepositoryAction) -> str:
        if not self.is_trusted:
            return WITHHELD_HINT
        return (
            "To use a local directory instead, pass `workflow run --action "
            f"{action.location}@{action.ref}=DIRECTORY` or set action_overrides in the daemon's settings"
        )

    def clean(self, now_s: float) -> None:
        """Remove the leftovers of interrupted fetches. `now_s` is Unix time.

        Recent ones are skipped because another daemon may still be using them.
        """
        if self.cache is None or not self.cache.is_dir():
            return
        for leftover in self.cache.glob(f"*/*/{STAGING_PREFIX}*"):
            if leftover.stat().st_mtime < now_s - 2 * FETCH_S_MAX:
                shutil.rmtree(leftover)


def _check_name(action: RepositoryAction) -> None:
    if not (_NAME.fullmatch(action.owner) and _NAME.fullmatch(action.name) and _REF.fullmatch(action.ref)):
        raise ActionNotFound(f"Unable to resolve action `{action}`: invalid name")
    if max(len(_get_owner_dir(action)), len(quote(action.ref, safe=""))) > FILE_NAME_BYTES_MAX:
        raise ActionNotFound(f"Unable to resolve action `{action}`: its host or ref is too long")


def _get_owner_dir(action: RepositoryAction) -> str:
    """Anyone on the network can alter what comes over plain HTTP, so it is kept apart."""
    suffix = "@http" if action.scheme == "http" else ""
    return f"{action.owner}@{action.host}{suffix}" if action.host else action.owner


async def _fetch_shared(remote: PrivateRemote, action: RepositoryAction, cache_dir: Path) -> LocalCommit | None:
    """Return the action's commit, or None if access is denied. The server is asked even if the commit is cached."""

    async def build_environment() -> dict[str, str]:
        bypass = {"no_proxy": "*"} if is_loopback_host(urlsplit(remote.url).hostname) else {}
        return await build_anonymous_environment() | build_authorization_environment(remote.authorization) | bypass

    try:
        commit, ref = await resolve_remote_ref(remote.url, action, await build_environment())
        return LocalCommit(await fetch_once(remote.url, commit, cache_dir, build_environment), commit, ref)
    except GitFailed as error:
        if _ACCESS_DENIED.search(str(error)):
            return None
        raise _classify(str(error))(f"Unable to fetch the private action `{action}`: {error}") from None


def _read_last_resolution(ref_file: Path, action: RepositoryAction) -> tuple[str, str]:
    """Return the cached commit and full ref, or empty strings.

    The entries of releases before 0.5.0 have no full ref. Under the name of one, they have another ref's commit.
    """
    commit, _, ref = (ref_file.read_text().strip() if ref_file.exists() else "").partition(" ")
    return ("", "") if action.ref.startswith("refs/") and ref != action.ref else (commit, ref)


def _classify(message: str) -> type[ActionNotFound]:
    return TemporaryFetchError if _TEMPORARY.search(message) else ActionNotFound


def _is_marked(marker: Path, url: str) -> bool:
    return marker.exists() and marker.read_text() == url


def _write_atomically(file: Path, text: str) -> None:
    file.parent.mkdir(parents=True, exist_ok=True)
    temp_file = file.with_name(f"{STAGING_PREFIX}{os.getpid()}-{file.name}")
    temp_file.write_text(text)
    temp_file.replace(file)


def _copy(directory: Path, dest: Path) -> None:
    """Copy a directory without its Git history. Raise ActionNotFound on failure."""
    if not directory.is_dir():
        raise ActionNotFound(f"action override {directory} is not a directory")
    if dest.is_relative_to(directory.resolve()):
        raise ActionNotFound(f"cannot use {directory} as an action override: it contains the job's working directory")
    try:
        shutil.copytree(directory, dest, symlinks=True, dirs_exist_ok=True, ignore=shutil.ignore_patterns(".git"))
    except (OSError, shutil.Error) as error:
        raise ActionNotFound(f"cannot copy action override {directory}: {error}") from None
