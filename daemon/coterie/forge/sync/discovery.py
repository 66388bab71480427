"""The daemon component that watches forge repositories: polling, the webhook and status reporting."""

import os
import shutil
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from math import inf
from pathlib import Path
from typing import Any, Final

import structlog
import trio

from coterie.cluster.singleton_tasks import Duties, holder_of
from coterie.cluster.triggers.polling_views import (
    DiscoveryView,
    DueView,
    LimitView,
    LookedAfterView,
    OwnerView,
    RunnerQueueView,
    WebhookView,
)
from coterie.cluster.triggers.registered import RegisteredWorkflows
from coterie.forge.hosts import read_owner
from coterie.forge.limits import RequestLimits
from coterie.forge.repositories.commit_workflows import beginning
from coterie.forge.sync.listing import Lister
from coterie.forge.sync.looking_after import LookingAfter
from coterie.forge.sync.mirrors import Mirrors
from coterie.forge.sync.polling import Polling
from coterie.forge.sync.visits import Visit, Visits
from coterie.forge.sync.webhook import SECRET, Webhook
from coterie.peer.peer import Peer
from coterie.ports.blobs import Blobs
from coterie.system.wall_clock import rfc3339, unix_ms
from coterie_protocols.errors import UserError
from coterie_protocols.scheduling.cron import next_time

NO_SECRET: Final = f"set {SECRET} in the daemon's environment to the webhook's secret"

log = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class DiscoverySettings:
    """`owners` as written in the settings, `allow` from the policy, and `webhook` as HOST:PORT or empty."""

    owners: tuple[str, ...]
    allow: tuple[str, ...]
    interval_s: float
    webhook: str
    data_dir: Path


class Discovery:
    """The synchronization of the repositories of the configured owners."""

    def __init__(
        self,
        settings: DiscoverySettings,
        peer: Peer,
        registered: RegisteredWorkflows,
        blobs: Blobs,
        duties: Duties,
        lister: Lister,
        unreported: Callable[[], Mapping[str, str]] = dict,
        runner_queues: Callable[[], tuple[RunnerQueueView, ...]] = tuple,
    ) -> None:
        self._settings, self._peer, self._unreported = settings, peer, unreported
        self._runner_queues = runner_queues
        staging_dir = settings.data_dir / "found-commits"
        shutil.rmtree(staging_dir, ignore_errors=True)  # partial archives left by a killed daemon
        staging_dir.mkdir(mode=0o700, parents=True)
        repository_sync = LookingAfter(peer, registered, blobs, staging_dir, settings.allow)
        fetcher = Visits(Mirrors(settings.data_dir / "mirrors"), repository_sync, unix_ms)
        limits: dict[str, RequestLimits] = {}
        self._visits = fetcher
        self._polled = tuple(
            Polling(read_owner(owner, os.environ), settings.interval_s, fetcher, duties, os.environ, lister, limits)
            for owner in settings.owners
        )
        secret = os.environ.get(SECRET, "")
        self._webhook = Webhook(secret.encode(), self._pushed, unix_ms) if settings.webhook and secret else None
        self._webhook_problem = "" if secret else NO_SECRET

    @property
    def _wanted(self) -> tuple[Polling, ...]:
        """The pollers of owners that have repositories allowed by this machine's policy."""
        return tuple(poller for poller in self._polled if self._visits.looking.wants(poller.owner))

    async def run(self) -> None:
        """Poll and serve the webhook until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._withdraw)
            for poller in self._wanted:
                nursery.start_soon(poller.run)
            nursery.start_soon(self._listen)

    async def _withdraw(self) -> None:
        """Unregister the workflows that this member registered for owners that it no longer watches."""
        me = self._peer.replica.me
        try:
            await self._visits.looking.unregister(
                lambda registration: (
                    registration.header.author == me and not any(poller.covers(registration) for poller in self._wanted)
                )
            )
        except UserError as error:
            log.warning("cannot unregister the workflows of owners that are no longer watched", reason=error.message)

    async def _pushed(self, payload: Mapping[str, Any]) -> None:
        for poller in self._polled:
            await poller.pushed(payload)

    async def _listen(self) -> None:
        if self._webhook is None:
            if self._settings.webhook:
                log.warning("the webhook is disabled", reason=self._webhook_problem)
            return
        host, _, port = self._settings.webhook.rpartition(":")
        try:
            await self._webhook.run(host.strip("[]"), int(port))
        except OSError as error:  # polling continues without the webhook
            self._webhook_problem = f"cannot listen on {self._settings.webhook}: {error.strerror}"
            log.warning("the webhook is disabled", reason=self._webhook_problem)

    def status(self) -> DiscoveryView:
        """Return the state of the owners, repositories and runner queues."""
        return DiscoveryView(
            interval_s=self._settings.interval_s,
            allow=self._settings.allow,
            owners=tuple(map(self._owner, self._polled)),
            repositories=tuple(self._repository(state) for _, state in sorted(self._visits.known.items())),
            webhook=self._deliveries() if self._settings.webhook else None,
            unreported=self._unreported(),
            runner_queues=self._runner_queues(),
        )

    def _owner(self, poller: Polling) -> OwnerView:
        now, now_ms = trio.current_time(), unix_ms()

        def at(when: float) -> str | None:
            """Convert a time on trio's clock to RFC 3339."""
            return None if when == inf else rfc3339(now_ms + round(1000 * (when - now)))

        buckets = poller.api.limits.buckets if poller.api else {}
        return OwnerView(
            owner=str(poller.owner),
            member=holder_of(poller.duty, self._peer.replica.runs) or "",
            is_here=poller.holds,
            repositories=poller.repositories,
            looked_at=_time(poller.looked_at_ms),
            next_at=at(poller.next_at),
            problem=poller.problem,
            limits=tuple(
                LimitView(name, bucket.limit, bucket.remaining, at(bucket.reset_at))
                for name, bucket in sorted(buckets.items())
            ),
        )

    def _repository(self, state: Visit) -> LookedAfterView:
        prefix, now = beginning(state.place.known_as), unix_ms()
        registrations = self._peer.replica.coterie.registrations.items()
        ops = [
            registration.op
            for name, registration in registrations
            if registration.op.shared and name.startswith(prefix)
        ]
        return LookedAfterView(
            repository=state.place.hosted_name,
            default_branch=state.place.default_branch,
            looked_at=_time(state.at_ms),
            problem=state.problem,
            schedules=tuple(
                DueView(op.name.removeprefix(prefix), cron, zone or "UTC", _time(next_time(cron, zone, now)))
                for op in ops
                for cron, zone in op.schedules
            ),
        )

    def _deliveries(self) -> WebhookView:
        hook = self._webhook
        counts = (hook.taken, hook.refused, _time(hook.last_ms)) if hook else (0, 0, None)
        return WebhookView(self._settings.webhook, *counts, self._webhook_problem)


def _time(ms: int | None) -> str | None:
    return rfc3339(ms) if ms else None
