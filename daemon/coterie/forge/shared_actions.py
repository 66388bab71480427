"""Private actions and reusable workflows that their owner has shared with its other repositories on GitHub.

Source: "Sharing actions and workflows with your organization" in GitHub's documentation.
"""

from coterie.actions.runner.actions.action_sources import PrivateRemote
from coterie.forge.client.api import GitHubApi
from coterie.forge.client.responses import ApiError, is_denied
from coterie.forge.credentials.tokens import build_git_authorization
from coterie_protocols.errors import TryLater
from coterie_protocols.scheduling.repositories import Repository


async def is_shared_with(api: GitHubApi, caller: Repository, full_name: str) -> bool:
    """Return whether the workflows of `caller` may use those of another repository. Raise ApiError on failure.

    As on GitHub, the caller must be private, because its logs can show the shared code.
    """
    owners = {name.partition("/")[0].lower() for name in (caller.full_name, full_name)}
    may_share = api.host.dialect.shares_private_actions and api.token is not None
    if not may_share or caller.visibility != "private" or len(owners) > 1:
        return False
    try:
        response = await api.get(f"/repos/{full_name}/actions/permissions/access")
    except ApiError as error:
        if is_denied(error) or error.status == 422:  # the answer for a public repository
            return False
        raise
    with response.read() as access:
        return access["access_level"] in ("user", "organization", "enterprise")


async def find_shared_remote(api: GitHubApi, caller: Repository, full_name: str) -> PrivateRemote | None:
    """Return how a poller fetches a repository that is shared with `caller`. Raise TryLater on failure."""
    try:
        if not await is_shared_with(api, caller, full_name):
            return None
    except ApiError as error:
        raise TryLater(error.message, error.hint) from None
    return PrivateRemote(f"{api.host.web}/{full_name}.git", build_git_authorization(api.host, api.token))
