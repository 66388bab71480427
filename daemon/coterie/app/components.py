"""The components that are built before the network starts: the replica, the peer and the engine."""

import gc
import random
import secrets
from dataclasses import dataclass, field, replace
from importlib.metadata import version
from typing import Final

import structlog

from coterie.actions.runner.jobs.job_runner import JobRunner
from coterie.actions.runner.output.logs import FileLogs
from coterie.app.data_directory import QUOTAS_FILE, has_run_before
from coterie.app.peer_settings import (
    MachineProfile,
    build_engine_settings,
    build_replica_settings,
    resolve_retention_days,
)
from coterie.app.pending_join import store_invitation_contacts
from coterie.app.snapshot_file import SnapshotFile
from coterie.app.volume_access import VolumeAccess
from coterie.cluster.runs.plan_reader import StoredPlans
from coterie.cluster.triggers.launcher import WorkflowLauncher
from coterie.engine.service.prometheus import EngineMetrics
from coterie.engine.service.service import ExecutionService
from coterie.engine.service.tracing import ExecutionTracer, open_tracing
from coterie.node.peer.checks.signature_checks import SubprocessVerifier
from coterie.node.peer.named_submitters import SubmitterResolver
from coterie.node.peer.peer import PROMISES_KEY, Peer, PeerSettings
from coterie.node.peer.task_log import ExecutionLog
from coterie.node.peer.unfinished_tasks import UnfinishedTasks
from coterie.node.store.blobs.blob_store import BlobStore
from coterie.node.store.blobs.source_chunks import StoredSourceChunks
from coterie.node.store.sqlite import SqliteStore
from coterie.node.transfer.blob_download import ActiveFetch
from coterie.node.transfer.disk_quotas import DiskQuotas
from coterie.node.transfer.fetch_server import UploadProgress
from coterie.settings.settings import Settings
from coterie.system.wall_clock import unix_ms
from coterie_protocols.encoding import Cid
from coterie_protocols.identity import SigningKey
from coterie_protocols.replica.finality.promises import LOST_HISTORY_PROMISES
from coterie_protocols.replica.replica import Replica

KILLED_HINT: Final = "if you did not kill it, check the kernel log (journalctl -k); a job may have exhausted memory"

log = structlog.get_logger(__name__)


@dataclass(slots=True)
class DaemonComponents:
    """The daemon's components that do not depend on the network."""

    store: SqliteStore
    blobs: BlobStore
    logs: FileLogs
    peer: Peer
    checks: SubprocessVerifier
    executions: ExecutionService
    tracing: ExecutionTracer | None
    machine: MachineProfile
    launcher: WorkflowLauncher
    submitters: SubmitterResolver
    quotas: DiskQuotas
    snapshot: SnapshotFile
    jobs: JobRunner
    source_chunks: StoredSourceChunks
    volumes: VolumeAccess
    uploads: UploadProgress = field(default_factory=UploadProgress)
    downloads: dict[Cid, ActiveFetch] = field(default_factory=dict[Cid, ActiveFetch])


def build_components(
    settings: Settings,
    key: SigningKey,
    machine: MachineProfile,
    store: SqliteStore,
    blobs: BlobStore,
    jobs: JobRunner,
) -> DaemonComponents:
    """Build the components and load the stored state."""
    membership = machine.membership
    if not store.count() and has_run_before(settings.data_dir):
        log.warning("the database is empty; this machine does not vote until another member has resent the history")
        store.set_metadata(PROMISES_KEY, LOST_HISTORY_PROMISES.hex())
    missing_events = [event for event in membership.events if store.header(event.cid) is None]
    store.append(missing_events)
    store_invitation_contacts(membership, store)
    submitters = SubmitterResolver(machine.build_policy(settings), store, settings.name)
    days = resolve_retention_days(settings, store, len(membership.events))
    replica_config = replace(
        build_replica_settings(settings, machine, submitters.policy),
        keeps_pruned_runs=days is None,
    )
    rng = random.Random(secrets.randbits(64))
    replica = Replica(key, membership.coterie, store, replica_config, rng, store.staged)
    unfinished = UnfinishedTasks(settings.data_dir / "unfinished")
    if interrupted_tasks := unfinished.find_interrupted():
        log.warning(
            "the previous daemon was killed while running jobs", jobs=len(interrupted_tasks), remedy=KILLED_HINT
        )
    snapshot = SnapshotFile(settings.data_dir, key, store)
    snapshot.load(replica, interrupted_tasks)
    gc.freeze()  # the history is never garbage, and scanning it costs half a second per collection
    replica.persistence.restore_peer_records(
        known_peer.record for known_peer in store.load_peers() if known_peer.record
    )
    logs = FileLogs(settings.data_dir / "logs", settings.log_bytes_max, unix_ms)
    launcher = WorkflowLauncher(blobs, key, settings.skip_other_platforms)
    peer_settings = PeerSettings(
        inbox_max=settings.inbox_max,
        keep_days=days,
        artifacts_across_repositories=settings.artifacts_across_repositories,
    )
    checks = SubprocessVerifier()
    peer = Peer(replica, store, blobs, StoredPlans(replica, blobs), logs, unix_ms, peer_settings, checks, unfinished)
    executions, tracing = _build_executions(settings, blobs, peer)
    quotas = DiskQuotas(
        settings.data_dir / QUOTAS_FILE,
        key.peer_id,
        settings.policy.limits.disk,
        replica.log.get_author_bytes,
    )
    volumes = VolumeAccess(jobs.settings.volumes, peer, store, settings.name)
    jobs.configure(replace(jobs.settings, find_unlisted=volumes.find_unlisted, list_machines=volumes.list_machines))
    return DaemonComponents(
        store,
        blobs,
        logs,
        peer,
        checks,
        executions,
        tracing,
        machine,
        launcher,
        submitters,
        quotas,
        snapshot,
        jobs,
        StoredSourceChunks(blobs),
        volumes,
    )


def _build_executions(
    settings: Settings, blobs: BlobStore, peer: Peer
) -> tuple[ExecutionService, ExecutionTracer | None]:
    resource = {
        "service.name": "coterie",
        "service.version": version("coterie"),
        "service.instance.id": peer.replica.me,
    }
    tracing = open_tracing(settings.otel_endpoint, resource) if settings.otel_endpoint else None
    metrics = EngineMetrics()
    observers = (metrics, ExecutionLog(), *(() if tracing is None else (tracing,)))
    executions = ExecutionService(build_engine_settings(settings), blobs, observers)
    metrics.watch(executions.engine.submissions.live)
    peer.metrics.register(metrics)
    return executions, tracing
