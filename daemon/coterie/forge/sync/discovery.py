"""The poller of discovered repositories, which has one `OwnerPoller` for each owner in the settings."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

import structlog
import trio

from coterie.cluster.singleton_tasks import find_holder
from coterie.forge.events.pushers import Pushers
from coterie.forge.repositories.access import RepositoryAccess
from coterie.forge.repositories.names import build_name_prefix
from coterie.forge.repositories.repository_sync import RepositorySync
from coterie.forge.repositories.subscription import Subscription
from coterie.forge.sync.mirrors import Mirrors
from coterie.forge.sync.poller import OwnerPoller, build_singleton_name
from coterie_protocols.errors import UserError
from coterie_protocols.identity import PeerId
from coterie_protocols.scheduling.repositories import Repository

log = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class DiscoveryPoller:
    """Implements `Poller`. `job_tokens` says whether the jobs of these repositories get a token."""

    owners: tuple[OwnerPoller, ...]
    sync: RepositorySync
    mirrors: Mirrors
    job_tokens: bool

    async def run(self) -> None:
        enabled = [poller for poller in self.owners if poller.is_enabled]
        async with trio.open_nursery() as nursery:
            for poller in enabled:
                nursery.start_soon(poller.run)
            await self._release_other_owners(enabled)

    async def _release_other_owners(self, enabled: list[OwnerPoller]) -> None:
        """Unregister the workflows that this member registered for owners that it no longer polls."""
        replica = self.sync.replica
        added = tuple(build_name_prefix(item) for item in replica.coterie.repositories if item.mode == "added")
        try:
            for name, registration in tuple(replica.coterie.registrations.items()):
                is_mine = registration.op.shared and registration.header.author == replica.me
                if is_mine and not name.startswith(added) and not any(item.covers(registration) for item in enabled):
                    await self.sync.starter.registry.unregister(name)
        except UserError as error:
            log.warning("cannot unregister the workflows of owners that are no longer watched", reason=error.message)

    async def subscribe(self, repository: Repository) -> Subscription | None:
        poller = next((poller for poller in self.owners if poller.owns(repository)), None)
        return await poller.subscribe(repository) if poller else None

    async def find_access(self, repository: Repository) -> RepositoryAccess | None:
        subscription = await self.subscribe(repository)
        if subscription is None or subscription.api is None:
            return None
        repository, api = subscription.repository, subscription.api
        mirror = self.mirrors.locate(repository)
        return RepositoryAccess(repository, repository.url, mirror, api.host, api.token, self.job_tokens)

    def find_leader(self, repository: Repository) -> PeerId | None:
        return find_holder(build_singleton_name(repository.name.rpartition("/")[0]), self.sync.replica.runs)

    async def handle_delivery(self, described: Mapping[str, Any], pushers: Pushers) -> None:
        for poller in self.owners:
            await poller.handle_delivery(described, pushers)
