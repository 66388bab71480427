"""The parts of a daemon that stand before its network does: the replica, the peer around it, and the engine."""

import gc
import random
import secrets
from dataclasses import dataclass, replace
from importlib.metadata import version
from typing import Final

import structlog

from coterie.app.founding import Founding
from coterie.app.letting_in import note_inviters
from coterie.app.peer_settings import engine_settings, remembered_days, replica_settings
from coterie.app.snapshot_file import SnapshotFile
from coterie.cluster.triggers.launcher import WorkflowLauncher
from coterie.cluster.views import IsolationView
from coterie.engine.service.prometheus import EngineMetrics
from coterie.engine.service.service import Executions
from coterie.engine.service.tracing import Tracing, open_tracing
from coterie.peer.checks.signature_checks import SignatureChecks
from coterie.peer.disk_quotas import DiskQuotas
from coterie.peer.named_submitters import NamedSubmitters
from coterie.peer.peer import Peer, PeerSettings
from coterie.peer.task_log import ExecutionLog
from coterie.peer.unfinished_tasks import UnfinishedTasks
from coterie.runner.output.logs import FileLogs
from coterie.runner.runner import LocalRunner
from coterie.settings.settings import Settings
from coterie.store.blobs.kept_blobs import KeptBlobs
from coterie.store.sqlite import SqliteStore
from coterie.system.wall_clock import unix_ms
from coterie_protocols.identity import SigningKey
from coterie_protocols.replica.replica import Replica

KILLED: Final = "if you did not kill it, the kernel's log says who did: journalctl -k; a job may have taken all memory"

log = structlog.get_logger(__name__)


@dataclass(slots=True)
class Parts:
    """The adapters of one daemon, before the network stands."""

    store: SqliteStore
    blobs: KeptBlobs
    logs: FileLogs
    peer: Peer
    checks: SignatureChecks
    executions: Executions
    tracing: Tracing | None
    isolation: IsolationView
    submitters: NamedSubmitters
    quotas: DiskQuotas
    snapshot: SnapshotFile


def assemble(
    settings: Settings,
    key: SigningKey,
    founding: Founding,
    store: SqliteStore,
    blobs: KeptBlobs,
    runner: LocalRunner,
    more_labels: tuple[str, ...],
    isolation: IsolationView,
) -> Parts:
    """Builds them, and reads what the store knows. `more_labels` are those that this machine has by what is on it."""
    known = [event for event in founding.events if store.header(event.cid) is None]
    store.append(known)
    note_inviters(founding, store)
    submitters = NamedSubmitters(settings.policy.policy(), store, settings.name)
    days = remembered_days(settings, store, len(founding.events))
    settings_of_replica = replace(
        replica_settings(settings, (*founding.labels, *more_labels), submitters.policy), keeps_all=days is None
    )
    chance = random.Random(secrets.randbits(64))
    replica = Replica(key, founding.coterie, store, settings_of_replica, chance, store.aside)
    unfinished = UnfinishedTasks(settings.data_dir / "unfinished")
    if killed_during := unfinished.left():
        log.warning("an earlier daemon was killed while it ran jobs", jobs=len(killed_during), remedy=KILLED)
    snapshot = SnapshotFile(settings.data_dir, key, store)
    snapshot.load(replica, killed_during)
    gc.freeze()  # history is no garbage, and to look through it again and again takes half a second each time
    replica.persistence.restore_peer_records(each.record for each in store.known_peers() if each.record)
    logs = FileLogs(settings.data_dir / "logs", settings.log_bytes_max, unix_ms)
    launcher, peer_settings = WorkflowLauncher(blobs, key), PeerSettings(inbox_max=settings.inbox_max, keep_days=days)
    checks = SignatureChecks()
    peer = Peer(replica, store, runner, blobs, logs, launcher, unix_ms, peer_settings, checks, unfinished)
    executions, tracing = _executions(settings, blobs, peer)
    quotas = DiskQuotas(
        settings.data_dir / "room.db",
        key.peer_id,
        settings.policy.limits.disk,
        replica.log.bytes_of,
    )
    return Parts(store, blobs, logs, peer, checks, executions, tracing, isolation, submitters, quotas, snapshot)


def _executions(settings: Settings, blobs: KeptBlobs, peer: Peer) -> tuple[Executions, Tracing | None]:
    resource = {
        "service.name": "coterie",
        "service.version": version("coterie"),
        "service.instance.id": peer.replica.me,
    }
    tracing = open_tracing(settings.otel_endpoint, resource) if settings.otel_endpoint else None
    metrics = EngineMetrics()
    observers = (metrics, ExecutionLog(), *(() if tracing is None else (tracing,)))
    executions = Executions(engine_settings(settings), blobs, observers)
    metrics.watch(executions.engine.submissions.live)
    peer.metrics.include(metrics)
    return executions, tracing
