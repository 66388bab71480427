"""The repositories of `coterie repository add`, and which of them this machine may access.

The record in the clock says only that a repository exists. This machine contacts it only if its own owner added it or
listed it in `policy.allow`, so a URL that another member recorded cannot collect tokens. A server also contacts those
that an admin has shared, but only with the credentials that were shared for them.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple, cast
from urllib.parse import urlsplit

import trio

from coterie.cluster.workflow_modes import read_modes
from coterie.forge.client.api import GitHubApi
from coterie.forge.client.clients import ForgeClients
from coterie.forge.client.responses import SHARED_TOKEN, STORED_TOKEN
from coterie.forge.credentials.app_key import APP_HOST_HINT
from coterie.forge.credentials.tokens import Token
from coterie.forge.hosts import Host, Owner, apply_kind, parse_host
from coterie.forge.repositories.access import RepositoryAccess
from coterie.forge.repositories.cursors import SharedCursors
from coterie.forge.repositories.directories import find_default_branch
from coterie.forge.repositories.forge_queries import Document, RepositoryStatus, fetch_status
from coterie.forge.repositories.git import GitRepository, open_repository
from coterie.forge.repositories.subscription import Subscription
from coterie.forge.shared_actions import SharingRepositories
from coterie.forge.sync.added_list import AddedEntry, AddedList
from coterie.forge.sync.locations import describe_on_forge, format_access_hint
from coterie.forge.sync.mirrors import Mirrors, find_remote_default_branch
from coterie.forge.sync.shared_repositories import SharedEntry, SharedRepositories
from coterie.formats.hosts import is_loopback_host
from coterie.node.interface import Node
from coterie_protocols.dialects import DIALECTS, ForgeKind
from coterie_protocols.errors import NotAllowed, NotFound, UserError
from coterie_protocols.policy import matches_pattern
from coterie_protocols.scheduling.repositories import Repository

STATUS_S_MAX: Final = 30.0
"""How long a forge's answer about a repository's name is relied on."""
NO_TOKEN_NOTICE: Final = (
    "its poller has no token, so commits may get no statuses; store one with `coterie repository add --with-token`"
)


class _CachedStatus(NamedTuple):
    status: RepositoryStatus
    expires_at: float


class RepositoryGone(NotFound):
    """The host says that a repository does not exist. A forge says the same if the token has lost its access."""


@dataclass(slots=True)
class AddedRepositories:
    """This machine's access to the added repositories. `allow` and `owners` come from its settings."""

    node: Node
    entries: AddedList
    clients: ForgeClients
    mirrors: Mirrors
    shared: SharedRepositories
    allow: tuple[str, ...] = ()
    owners: tuple[Owner, ...] = ()
    _statuses: dict[str, _CachedStatus] = field(default_factory=dict[str, _CachedStatus])

    def find_entry(self, repository: Repository) -> AddedEntry | None:
        """Return where this machine may access a recorded repository, or None if it may not."""
        if repository.mode != "added":
            return None
        if (entry := self.get_given_entry(repository.id)) is not None:
            return entry
        if repository.host_type not in DIALECTS or not repository.host_id:
            return None
        try:
            host = parse_host(repository.server_url, self.clients.environment)
        except UserError:
            return None
        if not self._allows(host, repository.full_name):
            return None
        return AddedEntry(repository.id, repository.host_type, host.web, repository.host_id)

    def get_given_entry(self, repository_id: str) -> AddedEntry | None:
        """Return the entry from this machine's owner or from an admin. The owner's wins if it has a token."""
        own = self.entries.get(repository_id)
        return own if own and own.token else self.shared.entries.get(repository_id, own)

    def _allows(self, host: Host, full_name: str) -> bool:
        """Return whether `policy.allow` names the host without wildcards, and the connection to it is as intended."""
        patterns = (pattern.partition("@")[0].partition("/") for pattern in self.allow)
        is_listed = any(name == host.name and matches_pattern(path, full_name.lower()) for name, _, path in patterns)
        is_configured = any(owner.host.web == host.web for owner in self.owners)
        is_plain_name = full_name.count("/") == 1 and ".." not in full_name.split("/") and "%" not in full_name
        is_secure = host.web.startswith("https:") or is_loopback_host(urlsplit(host.web).hostname)
        return is_listed and is_plain_name and (is_configured or is_secure)

    async def get_api(self, repository: Repository, entry: AddedEntry) -> GitHubApi:
        """Return the client for a repository on a forge. Raise UserError on failure."""
        host = parse_host(entry.location, self.clients.environment)
        if self._is_given(entry) and host.is_assumed:
            host = apply_kind(host, cast(ForgeKind, entry.host_type))
        if isinstance(entry, SharedEntry):
            return await self._get_shared_api(repository, entry, host)
        token = Token(entry.token, STORED_TOKEN) if entry.token else None
        return await self.clients.get(host, token, repository.full_name)

    def _is_given(self, entry: AddedEntry) -> bool:
        return isinstance(entry, SharedEntry) or self.entries.get(entry.id) is not None

    async def _get_shared_api(self, repository: Repository, entry: SharedEntry, host: Host) -> GitHubApi:
        app = self.clients.app
        if app is not None and app.serves(host) and not app.server_url:  # reporting would send its JWT to the host
            raise UserError("the settings do not say which host the App belongs to", APP_HOST_HINT)
        if entry.token:
            return await self.clients.get(host, Token(entry.token, SHARED_TOKEN))
        if app is None or not app.serves(host):
            hint = f"remove this machine's own App, or share a token with {SHARED_TOKEN}"
            raise UserError(f"this machine cannot use the shared GitHub App for {host.name}", hint)
        return await self.clients.get_for_app(app, host, repository.full_name)

    def record_statuses(self, statuses: Mapping[str, RepositoryStatus | None]) -> None:
        """Remember the forge's latest answers, by repository ID."""
        for repository_id, status in statuses.items():
            if status is None:
                self._statuses.pop(repository_id, None)
            else:
                self._statuses[repository_id] = _CachedStatus(status, trio.current_time() + STATUS_S_MAX)

    async def subscribe(self, repository: Repository, entry: AddedEntry) -> Subscription:
        """Return the subscription to a repository under its current names. Raise UserError on failure."""
        subscription, repositories = await self._subscribe(repository, entry), self.node.coterie.repositories
        return replace(
            subscription,
            is_removed=lambda: repositories.get(repository.id) is None,
            read_modes=partial(read_modes, self.node, repository.id),
            sharing=SharingRepositories(self.node, self._find_access_by_id),
        )

    async def _find_access_by_id(self, repository_id: str) -> RepositoryAccess | None:
        repository = self.node.coterie.repositories.get(repository_id)
        return await self.find_access(repository) if repository else None

    async def _subscribe(self, repository: Repository, entry: AddedEntry) -> Subscription:
        cursors = SharedCursors(self.node, repository.cursor_topic)
        if entry.host_type == "directory":
            git = await _open_directory(entry.location)
            repository = replace(repository, default_branch=await find_default_branch(git), state="")
            return Subscription(repository, (entry.location,), partial(_return_directory, git), cursors)
        if entry.host_type == "git":
            default_branch = await find_remote_default_branch(entry.location) or repository.default_branch
            repository, api = replace(repository, url=entry.location, default_branch=default_branch, state=""), None
        else:
            api = await self.get_api(repository, entry)
            repository = await self._verify(repository, entry, api)
        host, token = (api.host, api.token) if api else (None, None)
        return Subscription(
            repository,
            (repository.name,),
            partial(self.mirrors.fetch_record, repository, host, token),
            cursors,
            api,
            pull_requests=True,
            pull_request_target=bool(repository.pull_request_target),
            notice=NO_TOKEN_NOTICE if api is not None and token is None else "",
            describe=partial(self._describe, repository, api),
        )

    async def _describe(self, repository: Repository, api: GitHubApi | None) -> Document:
        """Return the forge's description of a repository. A poll through GraphQL has not fetched it."""
        cached = self._statuses.get(repository.id)
        if api is None or (cached and cached.status.document):
            return cached.status.document if cached else {}
        return (await api.get(f"/repos/{repository.full_name}")).json_object()

    async def _verify(self, repository: Repository, entry: AddedEntry, api: GitHubApi) -> Repository:
        """Return the record as the forge describes the repository that this machine's owner chose."""
        cached = self._statuses.get(repository.id)
        status = cached.status if cached and trio.current_time() < cached.expires_at else None
        if status is None:
            status = await fetch_status(api, repository.full_name, entry.host_id)
            self.record_statuses({repository.id: status})
        if status is None:
            error = RepositoryGone if api.token or repository.visibility == "public" else NotFound
            hint = "; if it was deleted and created again, run `coterie repository add`"
            raise error(f"{repository.name} was not found", format_access_hint(api.host, api.token) + hint)
        current = describe_on_forge(api.host, status)
        if current.id != repository.id or not (self._is_given(entry) or self._allows(api.host, status.full_name)):
            raise NotAllowed(f"{current.name} is not allowed on this machine", "run `coterie repository add` here")
        return replace(
            current,
            default_branch=current.default_branch or repository.default_branch,
            former_names=repository.former_names,
        ).with_options_of(repository)

    async def find_access(self, repository: Repository) -> RepositoryAccess | None:
        """Return this machine's access to a repository, or None if it has none. Raise UserError on failure."""
        entry = self.find_entry(repository)
        if entry is None:
            return None
        if entry.host_type == "directory":
            git_dir = (await _open_directory(entry.location)).git_dir
            return RepositoryAccess(repository, entry.location, git_dir, allows_job_token=True)
        if entry.host_type == "git":
            repository = replace(repository, url=entry.location)
            return RepositoryAccess(repository, entry.location, self.mirrors.locate(repository), allows_job_token=True)
        api = await self.get_api(repository, entry)
        repository = await self._verify(repository, entry, api)
        return RepositoryAccess(repository, repository.url, self.mirrors.locate(repository), api.host, api.token, True)


async def _open_directory(path: str) -> GitRepository:
    if not await trio.Path(path).is_dir():
        raise RepositoryGone(f"{path} does not exist", "restore it, or run `coterie repository remove`")
    return await open_repository(Path(path))


async def _return_directory(git: GitRepository, _refspecs: Sequence[str]) -> GitRepository:
    return git
