"""Asks a forge who a person is and what they may do. Each function raises ApiError if the forge does not say."""

import re
from collections.abc import Mapping
from typing import Any, Final, Literal, NamedTuple

import structlog

from coterie.forge.client.api import GitHubApi
from coterie.forge.client.responses import ApiError, ApiResponse, is_denied
from coterie.forge.discovery.rest_source import NOT_FOUND
from coterie.forge.hosts import GITHUB, Host
from coterie_protocols.clock.people import ACCOUNT_NAME, Person, format_team_approver
from coterie_protocols.errors import NotFound, UserError

Permission = Literal["none", "read", "write"]

ADMINISTRATOR_HINT: Final = "the token's account must be an administrator of the repository"
"""Gitea and Forgejo tell nobody else about the permissions of other users."""
_TEAM_HINT: Final = "add the token's account to that team, or to the organization's owners"
"""Gitea and Forgejo tell nobody else who is in a team."""
_PERMISSIONS: Final[Mapping[str, Permission]] = {"read": "read", "write": "write", "admin": "write", "owner": "write"}
_APPROVER: Final = re.compile(rf"@({ACCOUNT_NAME})(?:/({ACCOUNT_NAME}))?")

log = structlog.get_logger(__name__)


def parse_person(host: Host, user: Mapping[str, Any]) -> Person:
    """Return the person in a forge's description of a user. Raise LookupError, TypeError or ValueError if malformed."""
    person = Person(host.name, str(int(user["id"])), str(user["login"]))
    if not person.matches(person.to_approver()):
        raise ValueError("not the account of a person")
    return person


async def fetch_permission(api: GitHubApi, full_name: str, person: Person) -> Permission:
    """Return a person's access to a repository's code, which is `none` if their login has passed to someone else."""
    if person.host != api.host.name or not person.matches(person.to_approver()):
        return "none"
    try:
        response = await _find(api, f"/repos/{full_name}/collaborators/{person.login}/permission")
    except ApiError as error:
        if api.host.dialect.hides_permissions and is_denied(error):
            error.hint = ADMINISTRATOR_HINT
        raise
    if response is None:
        return "none"
    with response.read() as document:
        if str(document["user"]["id"]) != person.id:
            return "none"
        permission = _PERMISSIONS.get(document["permission"], "none")
    may_gain = api.host.dialect.has_unit_teams and permission != "write"
    for team in await _list_unit_teams(api, full_name) if may_gain else ():
        if team.permission != permission and await _is_in_gitea_team(api, team.path, team.name, person):
            permission = team.permission
            break
    return "none" if permission == "none" or await _is_blocked(api, person) else permission


async def find_command_obstacles(api: GitHubApi, full_name: str) -> list[str]:
    """Return warnings if the token certainly cannot check the authors of comment commands."""
    if not api.host.dialect.hides_permissions:
        return []
    with (await api.get(f"/repos/{full_name}")).read() as repository:
        is_administrator = (repository.get("permissions") or {}).get("admin", True)
    advice = "give it that access, replace the token with `--with-token`, or use `--no-comment-commands`"
    if not is_administrator:
        return [f"comment commands do nothing, because {ADMINISTRATOR_HINT}; {advice}"]
    return [
        f"comment commands and sign-in ignore the team {team.name}, whose members the token cannot read; {_TEAM_HINT}"
        for team in await _list_unit_teams(api, full_name)
        if not await _can_read_members(api, team.path)
    ]


async def _is_blocked(api: GitHubApi, person: Person) -> bool:
    """Return whether the token can tell that an account is disabled. Such an account keeps its permissions."""
    profile = {} if api.host.web == GITHUB else await fetch_profile(api, f"/users/{person.login}")
    if profile.get("prohibit_login") is True or profile.get("suspended_at"):
        return True
    # Gitea and Forgejo show every other account as inactive, except to the site's administrators.
    return profile.get("active") is False and (await fetch_profile(api, "/user")).get("is_admin") is True


async def is_gitea_bot(api: GitHubApi, person: Person) -> bool:
    """Return whether an account is known to be a bot on Gitea or Forgejo, whose profiles do not have a type.

    Their search omits bots. It also omits private profiles, and most accounts if the token's account is restricted.
    """
    profile = {} if api.host.dialect.marks_bots else await fetch_profile(api, f"/users/{person.login}")
    if profile.get("visibility") not in ("public", "limited"):
        return False
    if (await api.get("/users/search", {"uid": person.id})).json_object().get("data"):
        return False
    return (await api.get("/user")).json_object().get("restricted") is False


async def fetch_profile(api: GitHubApi, path: str, params: Mapping[str, str] | None = None) -> Mapping[str, Any]:
    """Return an empty profile if the token cannot read it."""
    try:
        return (await api.get(path, params)).json_object()
    except ApiError as error:
        if not is_denied(error):  # the token may lack the scope `read:user`
            raise
        return {}


class _UnitTeam(NamedTuple):
    path: str
    name: str
    permission: Permission
    is_admin: bool


async def _list_teams(api: GitHubApi, path: str) -> list[_UnitTeam]:
    def parse(team: Mapping[str, Any]) -> _UnitTeam:
        code = _PERMISSIONS.get((team.get("units_map") or {}).get("repo.code", ""), "none")
        is_admin = team.get("permission") in ("admin", "owner")
        return _UnitTeam(f"/teams/{int(team['id'])}", str(team["name"]), "write" if is_admin else code, is_admin)

    try:
        return await api.list_all(path, parse)
    except ApiError as error:
        if not is_denied(error) and error.status != 405:  # the owner is not an organization
            raise
        return []


async def list_writing_teams(api: GitHubApi, owner: str, person: Person) -> list[str]:
    """Return the API paths of the teams on Gitea or Forgejo through which a person may write code."""
    teams = [team for team in await _list_teams(api, f"/orgs/{owner}/teams") if team.permission == "write"]
    return [team.path for team in teams if await _is_in_gitea_team(api, team.path, team.name, person)]


async def _list_unit_teams(api: GitHubApi, full_name: str) -> list[_UnitTeam]:
    """Return the teams, writers first, that grant access to the code without Gitea's overall permission showing it."""
    teams = [team for team in await _list_teams(api, f"/repos/{full_name}/teams") if not team.is_admin]
    return [team for wanted in ("write", "read") for team in teams if team.permission == wanted]


async def _is_in_gitea_team(api: GitHubApi, path: str, name: str, person: Person) -> bool:
    """A team that is hidden from the token grants nothing, but must not void what a person has from elsewhere."""
    try:
        return await _find(api, f"{path}/members/{person.login}") is not None
    except ApiError as error:
        if not is_denied(error):
            raise
        log.warning("cannot read the members of a team", team=name, reason=error.message, hint=_TEAM_HINT)
        return False


async def _can_read_members(api: GitHubApi, path: str) -> bool:
    try:
        await api.get(f"{path}/members")
    except ApiError as error:
        if not is_denied(error):
            raise
        return False
    return True


async def is_team_member(api: GitHubApi, team: str, person: Person) -> bool:
    """Return whether a person belongs to the team `org/slug`. Call `fetch_permission` first, to verify the login."""
    path = await _find_team(api, team)
    if api.host.dialect.has_unit_teams:
        return bool(path) and await _is_in_gitea_team(api, path, team, person)
    response = await _find(api, f"{path}/memberships/{person.login}") if path else None
    return response is not None and response.json_object().get("state") == "active"


async def resolve_approver(api: GitHubApi, text: str) -> str:
    """Return the entry in a list of approvers for `@login` or `@org/slug`. Raise UserError if there is none."""
    if (match := _APPROVER.fullmatch(text)) is None:
        raise UserError(f"invalid approver {text[:80]!r}", "use a machine's name, @LOGIN or @ORGANIZATION/TEAM")
    if match[2] and (path := await _find_team(api, text[1:])):
        if api.host.dialect.hides_permissions and not await _can_read_members(api, path):
            raise UserError(f"the token cannot read the members of {text[1:]}", _TEAM_HINT)
        return format_team_approver(api.host.name, text[1:])
    if not match[2] and (response := await _find(api, f"/users/{match[1]}")):
        with response.read() as user:
            return parse_person(api.host, user).to_approver()
    hint = "check the name, and that the token may read the organization's members" if match[2] else "check the name"
    raise NotFound(f"{api.host.name} has no {'team' if match[2] else 'user'} {text[1:]}", hint)


async def _find_team(api: GitHubApi, team: str) -> str:
    """Return the API path of a team, or "" if it does not exist."""
    organization, _, slug = team.partition("/")
    if not api.host.dialect.has_unit_teams:
        path = f"/orgs/{organization}/teams/{slug}"
        return path if await _find(api, path) else ""
    if await _find(api, f"/orgs/{organization}") is None:
        return ""
    teams = await api.list_all(f"/orgs/{organization}/teams", lambda item: (item["name"].lower(), int(item["id"])))
    return next((f"/teams/{id_}" for name, id_ in teams if name == slug.lower()), "")


async def _find(api: GitHubApi, path: str) -> ApiResponse | None:
    try:
        return await api.get(path)
    except ApiError as error:
        if error.status != NOT_FOUND:
            raise
        return None
