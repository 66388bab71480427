"""The part of the daemon that looks after repositories: its polling, its webhook, and what it tells of them."""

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

NO_SECRET: Final = f"set {SECRET} in the daemon's environment to the secret of the webhook"

log = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class DiscoverySettings:
    """`owners` as users write them; `allow` as the policy has it; `webhook` is HOST:PORT, or empty."""

    owners: tuple[str, ...]
    allow: tuple[str, ...]
    interval_s: float
    webhook: str
    data_dir: Path


class Discovery:
    """Looks after the repositories of some owners."""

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
        folder = settings.data_dir / "found-commits"
        shutil.rmtree(folder, ignore_errors=True)  # what an earlier daemon was packing when it was killed
        folder.mkdir(mode=0o700, parents=True)
        looking = LookingAfter(peer, registered, blobs, folder, settings.allow)
        visits = Visits(Mirrors(settings.data_dir / "mirrors"), looking, unix_ms)
        limits: dict[str, RequestLimits] = {}
        self._visits = visits
        self._polled = tuple(
            Polling(read_owner(owner, os.environ), settings.interval_s, visits, duties, os.environ, lister, limits)
            for owner in settings.owners
        )
        secret = os.environ.get(SECRET, "")
        self._webhook = Webhook(secret.encode(), self._pushed, unix_ms) if settings.webhook and secret else None
        self._webhook_problem = "" if secret else NO_SECRET

    @property
    def _wanted(self) -> tuple[Polling, ...]:
        """The owners of whose repositories some are allowed here."""
        return tuple(polling for polling in self._polled if self._visits.looking.wants(polling.owner))

    async def run(self) -> None:
        """Works until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._withdraw)
            for polling in self._wanted:
                nursery.start_soon(polling.run)
            nursery.start_soon(self._listen)

    async def _withdraw(self) -> None:
        """Takes off what this member registered for owners that it does not look after any more."""
        me = self._peer.replica.me
        try:
            await self._visits.looking.unregister(
                lambda known: known.header.author == me and not any(each.covers(known) for each in self._wanted)
            )
        except UserError as error:
            log.warning("workflows of earlier settings are still registered", reason=error.message)

    async def _pushed(self, payload: Mapping[str, Any]) -> None:
        for polling in self._polled:
            await polling.pushed(payload)

    async def _listen(self) -> None:
        if self._webhook is None:
            if self._settings.webhook:
                log.warning("no deliveries are taken", reason=self._webhook_problem)
            return
        host, _, port = self._settings.webhook.rpartition(":")
        try:
            await self._webhook.run(host.strip("[]"), int(port))
        except OSError as error:  # polling goes on without
            self._webhook_problem = f"cannot listen on {self._settings.webhook}: {error.strerror}"
            log.warning("no deliveries are taken", reason=self._webhook_problem)

    def status(self) -> DiscoveryView:
        """The state of owners, repositories and queues."""
        return DiscoveryView(
            interval_s=self._settings.interval_s,
            allow=self._settings.allow,
            owners=tuple(map(self._owner, self._polled)),
            repositories=tuple(self._repository(visit) for _, visit in sorted(self._visits.known.items())),
            webhook=self._deliveries() if self._settings.webhook else None,
            unreported=self._unreported(),
            runner_queues=self._runner_queues(),
        )

    def _owner(self, polling: Polling) -> OwnerView:
        now, now_ms = trio.current_time(), unix_ms()

        def at(when: float) -> str | None:
            """A time of trio's clock."""
            return None if when == inf else rfc3339(now_ms + round(1000 * (when - now)))

        buckets = polling.api.limits.buckets if polling.api else {}
        return OwnerView(
            owner=str(polling.owner),
            member=holder_of(polling.duty, self._peer.replica.runs) or "",
            is_here=polling.holds,
            repositories=polling.repositories,
            looked_at=_time(polling.looked_at_ms),
            next_at=at(polling.next_at),
            problem=polling.problem,
            limits=tuple(
                LimitView(name, bucket.limit, bucket.remaining, at(bucket.reset_at))
                for name, bucket in sorted(buckets.items())
            ),
        )

    def _repository(self, visit: Visit) -> LookedAfterView:
        begins, now = beginning(visit.place.known_as), unix_ms()
        known = self._peer.replica.coterie.registrations.items()
        ops = [each.op for name, each in known if each.op.shared and name.startswith(begins)]
        return LookedAfterView(
            repository=visit.place.hosted_name,
            default_branch=visit.place.default_branch,
            looked_at=_time(visit.at_ms),
            problem=visit.problem,
            schedules=tuple(
                DueView(op.name.removeprefix(begins), cron, zone or "UTC", _time(next_time(cron, zone, now)))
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
