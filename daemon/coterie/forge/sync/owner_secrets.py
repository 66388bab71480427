"""Asks a forge which secrets an organization gives to all of its private repositories."""

from collections.abc import Mapping
from typing import Any

from coterie.forge.client.api import GitHubApi
from coterie.forge.client.responses import ApiError, is_access_error


async def list_owner_secrets(api: GitHubApi, owner: str) -> tuple[str, ...]:
    """Return their names, or none if the owner is a user or the token may not list them. May raise ApiError."""
    key = "" if not api.host.dialect.has_actions_settings else "secrets"
    try:
        names = await api.list_all(f"/orgs/{owner}/actions/secrets", _read_unrestricted_name, key)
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
