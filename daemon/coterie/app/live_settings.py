"""Applies changed settings to the scheduler, the runner and retention. Running jobs keep their original settings."""

from dataclasses import replace
from functools import partial

import trio

from coterie.app.components import DaemonComponents
from coterie.app.machine_monitor import MachineMonitor
from coterie.app.peer_settings import apply_join_defaults, build_daemon_runner_settings, build_retention_limits
from coterie.app.runner_settings import build_isolation_view
from coterie.cluster.audit_log import JobAuditLog
from coterie.cluster.daemon_service import DaemonService
from coterie.cluster.retention.collector import BlobCollector
from coterie.settings.model import Live, list_marked
from coterie.settings.reloader import BackgroundTask, SettingsReloader
from coterie.settings.settings import Settings
from coterie.system.changes import Watcher
from coterie_protocols.names import CONTAINERS_LABEL, LABELS_MAX
from coterie_protocols.stimuli import OfferChanged


def subscribe_jobs(
    reloader: SettingsReloader,
    components: DaemonComponents,
    daemon: DaemonService,
    audit_log: JobAuditLog,
    monitor: MachineMonitor,
) -> list[BackgroundTask]:
    """Reload the settings that determine which jobs run here, and how. Return the tasks that inform the replica."""
    list_names = partial(list_marked, type(reloader.initial))
    reloader.add_check(components.machine.list_labels)
    reloader.subscribe(
        list_names(Live.OFFER, Live.CAPACITY, Live.NEXT_JOB),
        partial(_apply_job_settings, components, daemon, audit_log),
    )
    return [
        reloader.rerun_on_change(list_names(Live.OFFER), partial(_announce_offer, components)),
        reloader.rerun_on_change(list_names(Live.CAPACITY), monitor.run),
    ]


def _apply_job_settings(
    components: DaemonComponents, daemon: DaemonService, audit_log: JobAuditLog, settings: Settings
) -> None:
    machine = components.machine
    settings = apply_join_defaults(settings, machine.membership)
    job_settings = build_daemon_runner_settings(settings, machine.membership, audit_log)
    running = components.jobs.settings  # sandboxes hide the volumes as they were at the start
    components.jobs.configure(
        replace(
            job_settings,
            volumes=running.volumes,
            find_unlisted=running.find_unlisted,
            list_machines=running.list_machines,
        )
    )
    components.logs.log_bytes_max = settings.log_bytes_max
    components.submitters.set_policy(machine.build_policy(settings))
    components.quotas.set_limit(settings.policy.limits.disk)
    components.launcher.skips_other_platforms = settings.skip_other_platforms
    daemon.submitter.skips_other_platforms = settings.skip_other_platforms
    daemon.submitter.sources = job_settings.actions
    daemon.isolation = build_isolation_view(machine.isolation, machine.strict, settings.slots)


async def _announce_offer(components: DaemonComponents, settings: Settings) -> None:
    machine, limits, submitters = components.machine, settings.policy.limits, components.submitters
    own_labels, images = machine.list_labels(settings), components.jobs.job_images
    volumes = components.volumes

    async def announce() -> None:
        added = [*sorted(volumes.labels), *images.offered_labels]
        labels = own_labels.union(added[: max(0, LABELS_MAX - len(own_labels))])
        if components.jobs.engines.is_lost:
            labels -= {CONTAINERS_LABEL}
        slots = machine.count_slots(settings)
        await components.peer.deliver(OfferChanged(labels, slots, submitters.policy, limits.queued, limits.running))

    async def announce_after(changes: Watcher[None]) -> None:
        async for _ in changes:
            await announce()

    with (
        images.changes.watch() as image_changes,
        components.jobs.engines.changes.watch() as engine_changes,
        volumes.changes.watch() as volume_changes,
    ):
        await announce()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(submitters.resolve_all, components.peer)
            nursery.start_soon(announce_after, image_changes)
            nursery.start_soon(announce_after, engine_changes)
            nursery.start_soon(announce_after, volume_changes)
            nursery.start_soon(volumes.watch)


def subscribe_retention(reloader: SettingsReloader, components: DaemonComponents, collector: BlobCollector) -> None:
    """Reload the retention limits.

    The replica's state depends on whether it retains all runs, so a change from or to that needs a restart.
    """
    history = components.peer.history

    def apply_keep(settings: Settings) -> None:
        history.days = settings.keep.days
        collector.inventory.limits = partial(build_retention_limits, settings)
        collector.inventory.is_configured = "keep" in settings.model_fields_set

    def apply_cache_limit(settings: Settings) -> None:
        collector.cache_bytes_max = settings.cache_bytes_max

    reloader.subscribe(("cache_bytes_max",), apply_cache_limit)
    if history.days is None:
        reloader.require_restart("keep")
    else:
        reloader.subscribe(("keep",), apply_keep)
