"""Private actions and reusable workflows that their owner has shared with its other private repositories.

A repository is shared with `coterie repository add --share-workflows`, or in its settings on GitHub.
Source: "Sharing actions and workflows with your organization" in GitHub's documentation.
"""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from coterie.actions.runner.actions.action_sources import PrivateRemote
from coterie.forge.client.api import GitHubApi
from coterie.forge.client.responses import ApiError, is_denied
from coterie.forge.credentials.tokens import Token, build_git_authorization
from coterie.forge.hosts import Host
from coterie.forge.repositories.access import RepositoryAccess
from coterie.node.interface import Node
from coterie_protocols.errors import NotAllowed, TryLater
from coterie_protocols.scheduling.repositories import Repository


@dataclass(frozen=True, slots=True)
class SharingRepositories:
    """The repositories that share their workflows. `find_access` returns this machine's access, given an ID."""

    node: Node
    find_access: Callable[[str], Awaitable[RepositoryAccess | None]]

    async def find(self, name: str) -> RepositoryAccess | None:
        """Return the access to a hosted repository if it shares its workflows. May raise UserError.

        Any poller can write a record, so a record alone must not direct another repository's credential to it.
        """
        recorded = self.node.coterie.repositories.find((name,), self.node.me)
        if recorded is None or not recorded.shares_workflows:
            return None
        access = await self.find_access(recorded.id)
        if access is None:
            raise NotAllowed(
                f"{name} shares its workflows, but {self.node.members.get_name(self.node.me)} has no access to it; "
                f"run `coterie repository add {recorded.server_url}/{recorded.full_name}` there"
            )
        return access if access.repository.name == name and access.repository.shares_workflows else None


async def find_shared_credential(
    api: GitHubApi, caller: Repository, full_name: str, sharing: SharingRepositories | None
) -> tuple[Host, Token | None] | None:
    """Return a repository's host and credential if `caller` may use its workflows. May raise UserError.

    As on GitHub, the caller must be private, because its logs can show the shared code.
    """
    owners = {name.partition("/")[0].lower() for name in (caller.full_name, full_name)}
    if caller.visibility != "private" or len(owners) > 1:
        return None
    if sharing and (marked := await sharing.find(f"{api.host.name}/{full_name}".lower())):
        return (marked.host, marked.token) if marked.host else None
    if not api.host.dialect.shares_private_actions or api.token is None:
        return None
    try:
        response = await api.get(f"/repos/{full_name}/actions/permissions/access")
    except ApiError as error:
        if is_denied(error) or error.status == 422:  # the answer for a public repository
            return None
        raise
    with response.read() as access:
        return (api.host, api.token) if access["access_level"] in ("user", "organization", "enterprise") else None


async def find_shared_remote(
    api: GitHubApi, caller: Repository, full_name: str, sharing: SharingRepositories | None
) -> PrivateRemote | None:
    """Return how a poller fetches a repository that is shared with `caller`. Raise TryLater if the forge fails."""
    try:
        shared = await find_shared_credential(api, caller, full_name, sharing)
    except ApiError as error:
        raise TryLater(error.message, error.hint) from None
    return PrivateRemote(f"{shared[0].web}/{full_name}.git", build_git_authorization(*shared)) if shared else None
