"""The views of owners and polled repositories in `coterie github status`."""

from math import inf

import trio

from coterie.cluster.singleton_tasks import find_holder
from coterie.cluster.triggers.polling_views import DueView, LimitView, LookedAfterView, OwnerView
from coterie.forge.repositories.names import build_name_prefix
from coterie.forge.sync.poller import OwnerPoller
from coterie.node.interface import Node
from coterie.system.wall_clock import format_rfc3339, unix_ms
from coterie_protocols.scheduling.repositories import Repository
from coterie_protocols.scheduling.triggers.cron import find_next_time


def build_owner_view(node: Node, poller: OwnerPoller) -> OwnerView:
    now, now_ms = trio.current_time(), unix_ms()

    def at(when: float) -> str | None:
        """Convert a time on trio's clock to RFC 3339."""
        return None if when == inf else format_rfc3339(now_ms + round(1000 * (when - now)))

    buckets = poller.api.limits.buckets if poller.api else {}
    return OwnerView(
        owner=str(poller.owner),
        member=find_holder(poller.singleton_name, node.runs) or "",
        is_here=poller.is_leader,
        repositories=poller.repositories,
        looked_at=format_time(poller.polled_at_ms),
        next_at=at(poller.next_at),
        problem=poller.problem,
        limits=tuple(
            LimitView(name, bucket.limit, bucket.remaining, at(bucket.reset_at))
            for name, bucket in sorted(buckets.items())
        ),
    )


def build_polled_view(node: Node, repository: Repository, polled_at_ms: int, problem: str) -> LookedAfterView:
    now = unix_ms()
    prefix, registrations = build_name_prefix(repository), node.coterie.registrations.items()
    ops = [
        registration.op for name, registration in registrations if registration.op.shared and name.startswith(prefix)
    ]
    return LookedAfterView(
        repository=repository.name,
        default_branch=repository.default_branch,
        looked_at=format_time(polled_at_ms),
        problem=problem,
        schedules=tuple(
            DueView(op.name.removeprefix(prefix), cron, zone or "UTC", format_time(find_next_time(cron, zone, now)))
            for op in ops
            for cron, zone in op.schedules
        ),
    )


def format_time(ms: int | None) -> str | None:
    return format_rfc3339(ms) if ms else None
