"""`coterie disk` without a daemon, which cannot start while the disk is full.

The stores are opened under the daemon's lock, and the daemon's own collector decides what may be deleted. No event is
written, and the network is not used.
"""

import os
import pwd
import random
import shutil
from collections.abc import Awaitable, Callable, Generator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final, TypeVar

import trio

from coterie.actions.runner.home_caches import HOME_CACHES_DIR, HomeCaches
from coterie.actions.runner.images.image_space import ImageSpace
from coterie.actions.runner.job_images.store import JOB_IMAGES_DIR, JobImageStore
from coterie.actions.runner.output.logs import FileLogs
from coterie.app.data_directory import (
    IDENTITY_FILE,
    QUOTAS_FILE,
    SNAPSHOT_FILE,
    STORE_FILE,
    instance_lock,
    read_membership,
)
from coterie.app.log import configure_log
from coterie.app.peer_settings import build_retention_limits, resolve_retention_days
from coterie.app.snapshot_file import SnapshotFile
from coterie.cluster.retention.collector import BlobCollector
from coterie.cluster.retention.disk import DiskService
from coterie.cluster.retention.inventory import Inventory
from coterie.cluster.retention.views import DiskView, FreedView, GoneView
from coterie.engine.journal.sqlite_journal import SqliteJournal
from coterie.engine.service.service import JOURNAL_FILE
from coterie.node.network.identity_file import load_identity
from coterie.node.store.blobs.blob_store import BlobStore
from coterie.node.store.blobs.reserve_file import release_reserve
from coterie.node.store.sqlite import SqliteStore
from coterie.node.transfer.disk_quotas import DiskQuotas
from coterie.sandbox.processes.limits import measure_tree
from coterie.sandbox.processes.tracking import kill_orphans, make_tracking_prefix
from coterie.sandbox.untrusted_files import remove_tree
from coterie.settings.settings import Settings
from coterie.system.changes import ChangeNotifier
from coterie.system.disk import DISK_FULL_HINT, format_no_space_hint, is_disk_full, translate_disk_errors
from coterie.system.exception_groups import find_reportable_error
from coterie.system.wall_clock import unix_ms
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import UserError
from coterie_protocols.replica.replica import Replica
from coterie_protocols.replica.settings import ReplicaSettings
from coterie_protocols.scheduling.settings import SchedulerSettings

LEFTOVER_DIRECTORIES: Final = ("work", "incoming", "blobs/incoming")
"""The directories of running jobs and transfers. Without a daemon, nothing uses their contents."""

T = TypeVar("T")


def measure_usage(settings: Settings) -> DiskView:
    """Measure a stopped daemon's disk usage. Raise UserError if a daemon is running or the stores cannot be opened."""
    with _lock_data_dir(settings.data_dir):
        return _call_service(settings, DiskService.measure_usage)


def free_space(settings: Settings, target_bytes: int, dry_run: bool) -> FreedView:
    """Delete the leftovers of a stopped daemon, and then evict blobs. Raise UserError as `measure_usage` does."""
    with _lock_data_dir(settings.data_dir):
        leftovers = _remove_leftovers(settings.data_dir, dry_run)
        freed = _call_service(settings, lambda disk: disk.free(max(0, target_bytes - leftovers.bytes), dry_run))
    return replace(freed, gone=(leftovers, *freed.gone)) if leftovers.files else freed


@contextmanager
def _lock_data_dir(data_dir: Path) -> Generator[None]:
    configure_log("warning", "console")
    _switch_to_owner(data_dir)
    try:
        if is_disk_full(data_dir):  # before locking, which writes too; a running daemon needs neither file
            release_reserve(data_dir / "blobs")
        if is_disk_full(data_dir):
            with translate_disk_errors(data_dir):
                (data_dir / SNAPSHOT_FILE).unlink(missing_ok=True)
        with instance_lock(data_dir):
            yield
    except (UserError, OSError) as error:
        reportable = find_reportable_error(error)
        if reportable is None or reportable.hint != DISK_FULL_HINT:
            raise
        reportable.hint = format_no_space_hint(data_dir)  # the usual hint names the command that has just failed
        raise reportable from None


def _switch_to_owner(data_dir: Path) -> None:
    """Under sudo, continue as the service's user. Root must not trust that user's files, or add its own."""
    status = data_dir.stat()
    if os.geteuid() == 0 and status.st_uid != 0:
        group = next((user.pw_gid for user in pwd.getpwall() if user.pw_uid == status.st_uid), status.st_gid)
        os.setgroups([])
        os.setgid(group)
        os.setuid(status.st_uid)


def _remove_leftovers(data_dir: Path, dry_run: bool) -> GoneView:
    if not dry_run:
        trio.run(kill_orphans, make_tracking_prefix(data_dir / "work"))
    count = size = 0
    with translate_disk_errors(data_dir):
        for path in [path for name in LEFTOVER_DIRECTORIES for path in (data_dir / name).glob("*")]:
            is_directory = path.is_dir() and not path.is_symlink()
            if is_directory and not any(path.iterdir()):
                continue
            count, size = count + 1, size + (measure_tree(str(path)) if is_directory else path.lstat().st_size)
            if not dry_run:
                (remove_tree if is_directory else Path.unlink)(path)
    return GoneView(count, size, "left by interrupted jobs and transfers")


def _call_service(settings: Settings, call: Callable[[DiskService], Awaitable[T]]) -> T:
    data_dir = settings.data_dir
    with ExitStack() as stack:
        store = stack.enter_context(closing(SqliteStore(data_dir / STORE_FILE)))
        blobs = stack.enter_context(closing(BlobStore(data_dir / "blobs", settings.blob_bytes_max)))
        with closing(SqliteJournal(data_dir / JOURNAL_FILE)) as journal:
            sources = set(map(Cid, journal.sources()))
        replica = _load_replica(settings, store)
        quotas = DiskQuotas(data_dir / QUOTAS_FILE, replica.me, None, replica.log.get_author_bytes)
        stack.enter_context(closing(quotas))
        inventory = Inventory(
            replica=replica,
            store=store,
            blobs=blobs,
            sources=lambda: sources,
            limits=partial(build_retention_limits, settings),
            free_bytes=lambda: shutil.disk_usage(data_dir).free,
            clock_bytes=lambda: replica.log.size_bytes,
            is_configured="keep" in settings.model_fields_set,
            home_caches=HomeCaches(data_dir / HOME_CACHES_DIR),
            images=ImageSpace(data_dir / "images"),
            job_images=JobImageStore(data_dir / JOB_IMAGES_DIR),
        )
        logs = FileLogs(data_dir / "logs", settings.log_bytes_max, unix_ms)
        collector = BlobCollector(inventory, ChangeNotifier(), blobs, logs, quotas, settings.cache_bytes_max, unix_ms)
        return trio.run(call, DiskService(data_dir, inventory, collector))


def _load_replica(settings: Settings, store: SqliteStore) -> Replica:
    key = load_identity(settings.data_dir / IDENTITY_FILE)
    membership = read_membership(settings.data_dir, key)
    keeps_pruned_runs = resolve_retention_days(settings, store, len(membership.events)) is None
    idle = ReplicaSettings(settings.name, SchedulerSettings(frozenset(), slots=0), keeps_pruned_runs=keeps_pruned_runs)
    replica = Replica(key, membership.coterie, store, idle, random.Random(), store.staged)
    SnapshotFile(settings.data_dir, key, store).load(replica)
    return replica
