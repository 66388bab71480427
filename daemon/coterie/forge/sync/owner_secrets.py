"""Asks a forge which secrets an organization gives to all of its private repositories."""

from collections.abc import Mapping
from typing import Any

from coterie.forge.client.api import GitHubApi
from coterie.forge.client.responses import ApiError, is_access_error


async def list_owner_secrets(api: GitHubApi, owner: str) -> tuple[str, ...]:
    """Return their names, or none if the owner is a user or the token may not list them. May raise ApiError."""
    return await _list_secrets(api, f"/orgs/{owner}")


async def list_overridden_secrets(api: GitHubApi, full_name: str) -> set[str]:
    """Return those of its owner's secrets for which a repository has a value of its own. May raise ApiError."""
    inherited = set(await list_owner_secrets(api, full_name.partition("/")[0]))
    return inherited.intersection(await _list_secrets(api, f"/repos/{full_name}")) if inherited else set()


async def _list_secrets(api: GitHubApi, path: str) -> tuple[str, ...]:
    key = "" if not api.host.dialect.has_actions_settings else "secrets"
    try:
        names = await api.list_all(f"{path}/actions/secrets", _read_unrestricted_name, key)
    except ApiError as error:
        if not is_access_error(error):
            raise
        return ()
    return tuple(filter(None, names))


def _read_unrestricted_name(secret: Mapping[str, Any]) -> str | None:
    """Only GitHub can restrict a secret to selected repositories."""
    if secret.get("visibility", "all") not in ("all", "private"):
        return None
    return str(secret["name"]).upper()
