"""The interface of the three pollers: for added, watched and discovered repositories."""

from collections.abc import Mapping
from typing import Any, Protocol

from coterie.forge.events.pushers import Pushers
from coterie.forge.repositories.access import RepositoryAccess
from coterie.forge.repositories.subscription import Subscription
from coterie_protocols.identity import PeerId
from coterie_protocols.scheduling.repositories import Repository


class Poller(Protocol):
    """Turns the changes of one kind of repository into runs."""

    async def run(self) -> None:
        """Poll until cancelled."""
        ...

    async def subscribe(self, repository: Repository) -> Subscription | None:
        """Return this machine's subscription, or None if it has no access. Raise UserError if the host fails."""
        ...

    async def find_access(self, repository: Repository) -> RepositoryAccess | None:
        """Return how to reach a repository, or None if this machine may not. Raise UserError if the host fails."""
        ...

    def find_leader(self, repository: Repository) -> PeerId | None:
        """Return the online member that polls a repository."""
        ...

    async def handle_delivery(self, described: Mapping[str, Any], pushers: Pushers) -> None:
        """Sync the repository that a webhook delivery describes, if it is one of this poller's."""
        ...
