"""Chooses and checks the credentials that `coterie repository add --shared` gives to the servers."""

from dataclasses import dataclass
from typing import cast

from coterie.cluster.secrets.given_values import SERVERS
from coterie.forge.client.api import GitHubApi
from coterie.forge.client.responses import ApiError, is_access_error
from coterie.forge.credentials.app_key import APP_HOST_HINT, AppKey
from coterie.forge.hosts import apply_kind, parse_host
from coterie.forge.repositories.forge_queries import fetch_status
from coterie.forge.sync.added import AddedRepositories
from coterie.forge.sync.locations import Location
from coterie.forge.sync.shared_repositories import SharedEntry
from coterie_protocols.dialects import DIALECTS, ForgeKind
from coterie_protocols.errors import UserError
from coterie_protocols.scheduling.repositories import Repository


@dataclass(frozen=True, slots=True)
class Sharing:
    """What to share. `others` get the token instead of the one that it replaces. `notes` are for the user."""

    entry: SharedEntry
    app: AppKey | None
    others: tuple[str, ...]
    notes: tuple[str, ...]


async def plan_sharing(added: AddedRepositories, location: Location) -> Sharing:
    """Choose the location's token and this machine's App. With neither, take its own token. May raise UserError."""
    repository, located, clients, shared = location.repository, location.entry, added.clients, added.shared
    if located.host_type not in DIALECTS:
        hint = "omit --shared, and run the command on each machine that can read the repository"
        raise UserError(f"{repository.name} is not on GitHub, Gitea or Forgejo, so it has no token to share", hint)
    token, host = located.token, parse_host(located.location, clients.environment)
    host = apply_kind(host, cast(ForgeKind, located.host_type)) if host.is_assumed else host
    app = clients.app if clients.app and clients.app.serves(host) else None
    sources = ["its token"] if token else []
    if app is not None:
        if not app.server_url:
            raise UserError("the settings do not say which host the App belongs to", APP_HOST_HINT)
        shared.require_compatible(repository.id, app)
        sources.append(f"the key of the GitHub App {app.id}")
    elif not token:
        if repository.id in shared.shares:
            hint = "use an admin's machine that is a server, or replace its token with --with-token"
            raise UserError(f"{repository.name} is shared already, but not with this machine", hint)
        own = (await clients.get(host)).token
        if own is None:
            raise UserError(f"this machine has no token for {host.name} to share", "add --with-token")
        token, sources = own.value, [f"the token from {own.source}"]
    entry = SharedEntry(located.id, located.host_type, located.location, located.host_id, token)
    notes = [f"shared with the servers, including {' and '.join(sources)}"]
    if not shared.values.list_audience(SERVERS):
        notes.append("no machine is a server yet; see: coterie invite --server")
    current = shared.entries.get(entry.id)
    if not token or (current and current.token == token):
        return Sharing(entry, app, (), tuple(notes))
    access = await _check_other_users(added, await added.get_api(repository, entry), repository)
    for other, can_read in access.items():
        outcome = "has the new token too" if can_read else "keeps the old token, because the new one cannot read it"
        notes.append(f"{other.name} {outcome}")
    others = tuple(other.id for other, can_read in access.items() if can_read)
    return Sharing(entry, app, others, tuple(notes))


async def _check_other_users(added: AddedRepositories, api: GitHubApi, own: Repository) -> dict[Repository, bool]:
    """Return whether the new token can serve each other repository and pattern that has the token which it replaces."""
    shared = added.shared
    access: dict[Repository, bool] = {}
    for id_ in shared.list_sharing_token(own.id):
        if repository := added.node.coterie.repositories.get(id_):
            access[repository] = await _can_read(api, repository.full_name, shared.shares[id_].host_id)
    # A token for one owner can also list another, but sees only that owner's public repositories.
    closed_owners = {repository.hosted_owner for repository, can_read in access.items() if not can_read}
    closed_owners.discard(own.hosted_owner)
    for id_ in shared.list_sharing_token(own.id):
        if pattern := shared.patterns.get(id_):
            stand_in = pattern.as_repository()
            access[stand_in] = stand_in.hosted_owner not in closed_owners
    return access


async def _can_read(api: GitHubApi, full_name: str, host_id: str) -> bool:
    try:
        return await fetch_status(api, full_name, host_id) is not None
    except ApiError as error:
        if not is_access_error(error):
            raise
        return False
