"""Chooses and checks the credentials that `coterie repository add --shared` gives to the servers."""

from dataclasses import dataclass
from typing import cast

from coterie.cluster.secrets.given_values import SERVERS
from coterie.forge.client.responses import ApiError, is_access_error
from coterie.forge.credentials.app_key import APP_HOST_HINT, AppKey
from coterie.forge.hosts import apply_kind, parse_host
from coterie.forge.repositories.forge_queries import fetch_status
from coterie.forge.sync.added import AddedRepositories
from coterie.forge.sync.locations import Location
from coterie.forge.sync.shared_repositories import SharedEntry
from coterie_protocols.dialects import DIALECTS, ForgeKind
from coterie_protocols.errors import UserError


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
    others, api = list[str](), await added.get_api(repository, entry)
    current = shared.entries.get(entry.id)
    for id_ in shared.list_sharing_token(entry.id) if token and not (current and current.token == token) else ():
        if (other := added.node.coterie.repositories.get(id_)) is None:
            pattern = shared.patterns.get(id_)
            others += [id_] if pattern and pattern.name.rpartition("/")[0] == repository.name.rpartition("/")[0] else []
            continue
        try:
            can_read = await fetch_status(api, other.full_name, shared.shares[id_].host_id) is not None
        except ApiError as error:
            if not is_access_error(error):
                raise
            can_read = False
        others += [id_] if can_read else []
        outcome = "has the new token too" if can_read else "keeps the old token, because the new one cannot read it"
        notes.append(f"{other.name} {outcome}")
    return Sharing(entry, app, tuple(others), tuple(notes))
