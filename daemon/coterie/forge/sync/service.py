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

from coterie.cluster.singleton_tasks import SingletonTasks, find_holder
from coterie.cluster.triggers.polling_views import (
    DiscoveryView,
    DueView,
    LimitView,
    LookedAfterView,
    OwnerView,
    RunnerQueueView,
    WebhookView,
)
from coterie.cluster.triggers.registry import WorkflowRegistry
from coterie.forge.hosts import parse_owner
from coterie.forge.rate_limits import RateLimiter
from coterie.forge.repositories.commit_workflows import build_name_prefix
from coterie.forge.sync.fetcher import FetchState, RepositoryFetcher
from coterie.forge.sync.lister import ListRepositories
from coterie.forge.sync.mirrors import Mirrors
from coterie.forge.sync.poller import OwnerPoller
from coterie.forge.sync.repository_sync import RepositorySync
from coterie.forge.sync.webhook import SECRET_VARIABLE, WebhookServer
from coterie.peer.peer import Peer
from coterie.ports.blobs import Blobs
from coterie.system.wall_clock import format_rfc3339, unix_ms
from coterie_protocols.errors import UserError
from coterie_protocols.scheduling.cron import find_next_time

NO_SECRET_MESSAGE: Final = f"set {SECRET_VARIABLE} in the daemon's environment to the webhook's secret"

log = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class ForgeSyncSettings:
    """The sync settings. `owners` are as written by the user, and `allow` comes from the policy.

    `webhook` is HOST:PORT, or empty if the webhook is disabled.
    """

    owners: tuple[str, ...]
    allow: tuple[str, ...]
    interval_s: float
    webhook: str
    data_dir: Path


class ForgeSync:
    """The synchronization of the repositories of the configured owners."""

    def __init__(
        self,
        settings: ForgeSyncSettings,
        peer: Peer,
        registered: WorkflowRegistry,
        blobs: Blobs,
        duties: SingletonTasks,
        lister: ListRepositories,
        unreported: Callable[[], Mapping[str, str]] = dict,
        runner_queues: Callable[[], tuple[RunnerQueueView, ...]] = tuple,
    ) -> None:
        self._settings, self._peer, self._unreported = settings, peer, unreported
        self._runner_queues = runner_queues
        staging_dir = settings.data_dir / "found-commits"
        shutil.rmtree(staging_dir, ignore_errors=True)  # partial archives left by a killed daemon
        staging_dir.mkdir(mode=0o700, parents=True)
        repository_sync = RepositorySync(peer, registered, blobs, staging_dir, settings.allow)
        fetcher = RepositoryFetcher(Mirrors(settings.data_dir / "mirrors"), repository_sync, unix_ms)
        limits: dict[str, RateLimiter] = {}
        self._fetcher = fetcher
        self._pollers = tuple(
            OwnerPoller(
                parse_owner(owner, os.environ), settings.interval_s, fetcher, duties, os.environ, lister, limits
            )
            for owner in settings.owners
        )
        secret = os.environ.get(SECRET_VARIABLE, "")
        self._webhook = (
            WebhookServer(secret.encode(), self._handle_push, unix_ms) if settings.webhook and secret else None
        )
        self._webhook_problem = "" if secret else NO_SECRET_MESSAGE

    @property
    def _enabled_pollers(self) -> tuple[OwnerPoller, ...]:
        """The pollers of owners that have repositories allowed by this machine's policy."""
        return tuple(poller for poller in self._pollers if self._fetcher.repository_sync.allows_owner(poller.owner))

    async def run(self) -> None:
        """Poll and serve the webhook until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._unregister_stale)
            for poller in self._enabled_pollers:
                nursery.start_soon(poller.run)
            nursery.start_soon(self._listen)

    async def _unregister_stale(self) -> None:
        """Unregister the workflows that this member registered for owners that are no longer watched here."""
        me = self._peer.replica.me
        try:
            await self._fetcher.repository_sync.unregister(
                lambda registration: (
                    registration.header.author == me
                    and not any(poller.covers(registration) for poller in self._enabled_pollers)
                )
            )
        except UserError as error:
            log.warning("cannot unregister the workflows of owners that are no longer watched", reason=error.message)

    async def _handle_push(self, payload: Mapping[str, Any]) -> None:
        for poller in self._pollers:
            await poller.handle_push(payload)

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
            owners=tuple(map(self._build_owner_view, self._pollers)),
            repositories=tuple(self._build_repository_view(state) for _, state in sorted(self._fetcher.states.items())),
            webhook=self._build_webhook_view() if self._settings.webhook else None,
            unreported=self._unreported(),
            runner_queues=self._runner_queues(),
        )

    def _build_owner_view(self, poller: OwnerPoller) -> OwnerView:
        now, now_ms = trio.current_time(), unix_ms()

        def at(when: float) -> str | None:
            """Convert a time on trio's clock to RFC 3339."""
            return None if when == inf else format_rfc3339(now_ms + round(1000 * (when - now)))

        buckets = poller.api.limits.buckets if poller.api else {}
        return OwnerView(
            owner=str(poller.owner),
            member=find_holder(poller.singleton_name, self._peer.replica.runs) or "",
            is_here=poller.is_leader,
            repositories=poller.repositories,
            looked_at=_format_time(poller.polled_at_ms),
            next_at=at(poller.next_at),
            problem=poller.problem,
            limits=tuple(
                LimitView(name, bucket.limit, bucket.remaining, at(bucket.reset_at))
                for name, bucket in sorted(buckets.items())
            ),
        )

    def _build_repository_view(self, state: FetchState) -> LookedAfterView:
        prefix, now = build_name_prefix(state.repository.canonical_name), unix_ms()
        registrations = self._peer.replica.coterie.registrations.items()
        ops = [
            registration.op
            for name, registration in registrations
            if registration.op.shared and name.startswith(prefix)
        ]
        return LookedAfterView(
            repository=state.repository.hosted_name,
            default_branch=state.repository.default_branch,
            looked_at=_format_time(state.at_ms),
            problem=state.problem,
            schedules=tuple(
                DueView(
                    op.name.removeprefix(prefix), cron, zone or "UTC", _format_time(find_next_time(cron, zone, now))
                )
                for op in ops
                for cron, zone in op.schedules
            ),
        )

    def _build_webhook_view(self) -> WebhookView:
        hook = self._webhook
        counts = (hook.accepted, hook.rejected, _format_time(hook.last_ms)) if hook else (0, 0, None)
        return WebhookView(self._settings.webhook, *counts, self._webhook_problem)


def _format_time(ms: int | None) -> str | None:
    return format_rfc3339(ms) if ms else None
