"""Estimates a person's permissions for many repositories of one owner, with a few requests.

An estimate ignores what applies to the whole account, such as a suspension or being the site's administrator. It
therefore counts only after `fetch_permission` has confirmed it for one repository with the same estimate.
"""

from collections.abc import Mapping
from typing import Final

from coterie.forge.client.api import GitHubApi
from coterie.forge.discovery.rest_source import RestSource
from coterie.forge.permissions import Permission, fetch_profile, list_writing_teams
from coterie.forge.repositories.forge_queries import Document, build_status_queries, supports_batches
from coterie_protocols.clock.people import Person

_COLLABORATOR: Final = """
databaseId visibility collaborators(login: $login, first: 1) { edges { permission node { databaseId } } }
"""
_ROLES: Final[Mapping[str, Permission]] = {
    "ADMIN": "write",
    "MAINTAIN": "write",
    "WRITE": "write",
    "TRIAGE": "read",
    "READ": "read",
    "PUBLIC": "read",
    "PRIVATE": "none",  # without a role; who can read an internal repository is not listed
}


async def estimate_permissions(api: GitHubApi, names_by_id: Mapping[str, str], person: Person) -> dict[str, Permission]:
    """Return the estimates that the forge's lists allow, by the forge's IDs. Raise ApiError on failure."""
    if api.host.dialect.has_unit_teams:
        return await _estimate_on_gitea(api, names_by_id, person)
    estimates = dict[str, Permission]()
    for query in build_status_queries(api, names_by_id) if supports_batches(api) else ():
        text = f"query($login: String!, {query.declarations}) {{ {query.select(_COLLABORATOR)} }}"
        response = await api.graphql(text, {"login": person.login, **query.variables})
        with response.response.read():
            for node in (node for node in response.data.values() if node and node["collaborators"]):
                edges = node["collaborators"]["edges"]
                roles = (edge["permission"] for edge in edges if str(edge["node"]["databaseId"]) == person.id)
                if permission := _ROLES.get(next(roles, node["visibility"])):
                    estimates[str(node["databaseId"])] = permission
    return estimates


async def _estimate_on_gitea(api: GitHubApi, names_by_id: Mapping[str, str], person: Person) -> dict[str, Permission]:
    """A site's administrator can list repositories as the person, with their permissions.

    Others see to which repositories a person was given access, but not which access. That is certain only for a team
    that can write, because a reader may also be a collaborator who can write.
    """
    owner, sudo = next(iter(names_by_id.values())).partition("/")[0], {"sudo": person.login}
    path, params, _ = await RestSource(api, owner).find_endpoint()
    params = {**params, "sort": "id"}  # a push must not move a repository to a page that has been read
    if str((await fetch_profile(api, "/user", sudo)).get("id")) == person.id:
        listed = dict(await api.list_all(path, _read_access, "data", params | sudo))
        return {id_: listed.get(id_, "none") for id_ in names_by_id}
    estimates = dict[str, Permission]()
    for team in await list_writing_teams(api, owner, person):
        estimates |= dict.fromkeys(await api.list_all(f"{team}/repos", _read_id), "write")
    if others := names_by_id.keys() - estimates.keys():
        public = await api.list_all(path, _read_id, "data", {**params, "is_private": "false"})
        given = await api.list_all(path, _read_id, "data", {"uid": person.id})
        estimates |= {id_: "read" if id_ in public else "none" for id_ in others.difference(given)}
    return estimates


def _read_access(repository: Document) -> tuple[str, Permission]:
    access = repository["permissions"]
    return _read_id(repository), "write" if access["push"] else "read" if access["pull"] else "none"


def _read_id(repository: Document) -> str:
    return str(repository["id"])
