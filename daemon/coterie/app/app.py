"""Runs the daemon: builds its components from the settings, starts them, and shuts them down in order."""

import random
import secrets
import shutil
import socket
import sys
from contextlib import closing, nullcontext
from dataclasses import dataclass, replace
from functools import partial
from importlib.metadata import version
from pathlib import Path

import structlog
import trio

from coterie.actions.runner.containers.engine import Engine, NoEngine, SlowEngine
from coterie.actions.runner.job_helpers.runner_program import detect_runner_labels
from coterie.actions.runner.jobs.job_runner import JobRunner
from coterie.actions.runner.jobs.sandboxes import can_add_firewall
from coterie.api.server import serve as serve_control
from coterie.api.socket_file import ControlSocket
from coterie.app.components import DaemonComponents, build_components
from coterie.app.data_directory import instance_lock
from coterie.app.event_loop import BlockedLoopWatchdog, BootClock, stop_on_signal
from coterie.app.init_and_join import IDENTITY_FILE, STORE_FILE, MembershipRecord, read_membership, require_membership
from coterie.app.log import configure_log
from coterie.app.peer_settings import (
    MachineProfile,
    apply_join_defaults,
    build_daemon_runner_settings,
    build_network_settings,
    save_port,
)
from coterie.app.pending_join import await_admission, serve_removed
from coterie.app.removal_marker import read_removal_notice, write_removal_notice
from coterie.app.runner_settings import build_isolation_view
from coterie.app.service_notify import SystemdNotifier
from coterie.app.services import build_services
from coterie.cluster.audit_log import JobAuditLog
from coterie.cluster.retention.run_inputs import RunInputs
from coterie.node.network.adapter import Libp2pNetwork, open_network
from coterie.node.network.identity_file import load_identity
from coterie.node.store.blobs.blob_store import BlobStore
from coterie.node.store.blobs.block_files import BlockFiles, BlockIndex
from coterie.node.store.sqlite import SqliteStore
from coterie.node.transfer.fetch_access import RestrictedFetches
from coterie.node.transfer.fetch_server import create_fetch_handler, create_log_finder
from coterie.sandbox.isolation.strict import StrictUnavailable
from coterie.settings.reloader import SettingsReloader
from coterie.settings.settings import Settings
from coterie.system.disk import record_version
from coterie.system.exception_groups import find_user_error
from coterie.system.wall_clock import unix_ms
from coterie_protocols.identity import SigningKey
from coterie_protocols.names import CONTAINERS_LABEL, GIT_LABEL, INTERNET_ONLY_LABEL, name_python_label

log = structlog.get_logger(__name__)
ENGINE_WAIT_S_MAX = 30.0
"""Half of the time in which the daemon must have started."""


@dataclass(frozen=True, slots=True)
class DaemonControl:
    """The objects through which the daemon is stopped, reconfigured and supervised."""

    notify: SystemdNotifier
    stop_requested: trio.Event
    reloader: SettingsReloader
    socket: ControlSocket


def run_daemon(reloader: SettingsReloader, log_file: Path | None = None) -> int:
    """Run a peer until SIGTERM or SIGINT and return the exit code. Raise UserError on a fatal error."""
    settings = reloader.initial

    def apply_log_settings(settings: Settings) -> None:
        configure_log(settings.log_level, settings.log_format, file=log_file)

    apply_log_settings(settings)
    reloader.subscribe(("log_level", "log_format"), apply_log_settings)
    require_membership(settings.data_dir)
    with instance_lock(settings.data_dir):
        key = load_identity(settings.data_dir / IDENTITY_FILE)
        membership = read_membership(settings.data_dir, key)
        try:
            with (
                BlockedLoopWatchdog() as watch,
                closing(ControlSocket(settings.socket, settings.socket_group)) as control_socket,
            ):
                trio.run(
                    _run,
                    apply_join_defaults(settings, membership),
                    key,
                    membership,
                    reloader,
                    control_socket,
                    clock=BootClock(),
                    instruments=[watch],
                )
        except BaseExceptionGroup as group:
            raise find_user_error(group) or group from None
    return 0


async def _run(
    settings: Settings,
    key: SigningKey,
    membership: MembershipRecord,
    reloader: SettingsReloader,
    control_socket: ControlSocket,
) -> None:
    notify, stop_requested = SystemdNotifier.from_environment(), trio.Event()
    if removal_notice := read_removal_notice(settings.data_dir):
        await serve_removed(settings, removal_notice, notify, control_socket)
        return
    if not membership.is_admitted:
        network = build_network_settings(settings, membership, None)
        admitted = await await_admission(key, membership, settings, network, notify, control_socket, reloader)
        if admitted is None:
            return
        membership = admitted
    store = SqliteStore(settings.data_dir / STORE_FILE)
    blobs = BlobStore(settings.data_dir / "blobs", settings.blob_bytes_max)
    audit_log = JobAuditLog.in_directory(settings.data_dir, unix_ms)
    job_settings = build_daemon_runner_settings(settings, membership, audit_log)
    jobs = JobRunner(settings.data_dir / "work", job_settings)
    try:
        if killed := await jobs.clean(unix_ms() / 1000):
            log.warning("killed processes left by a previous daemon", processes=killed)
        async with jobs.prepare() as isolation:
            engine = await _find_engine(jobs)
            log.info("job isolation", by=str(isolation), containers=str(engine or "none"))
            strict = await jobs.find_strict_isolation()
            if isinstance(strict, StrictUnavailable):
                log.info("jobs from forks and Dependabot are declined", reason=strict.reason, remedy=strict.remedy)
            isolation_status = build_isolation_view(isolation, strict, settings.slots)
            if warning := isolation_status.problem or isolation_status.loss:
                log.warning(warning, remedy=isolation_status.remedy)
            runner_labels = detect_runner_labels(settings.github.runner_dir)
            labels = (*isolation.labels, *((CONTAINERS_LABEL,) if engine else ()), *runner_labels)
            if can_add_firewall(isolation, strict):
                labels = (*labels, INTERNET_ONLY_LABEL)
            labels = (*labels, name_python_label(*sys.version_info[:2]))
            if shutil.which("git"):
                labels = (*labels, GIT_LABEL)
            machine = MachineProfile(membership, isolation, labels, strict)
            components = build_components(settings, key, machine, store, blobs, jobs)
            await _open_resources(
                settings, key, membership, components, DaemonControl(notify, stop_requested, reloader, control_socket)
            )
            components.snapshot.write(components.peer.replica)
            removal_notice = components.peer.removal
        if removal_notice:
            write_removal_notice(settings.data_dir, removal_notice)
            if not stop_requested.is_set():
                await serve_removed(settings, removal_notice, notify, control_socket)
    finally:
        notify.close()
        blobs.close()
        store.close()
    log.info("stopped")


async def _find_engine(jobs: JobRunner) -> Engine | None:
    try:
        with trio.fail_after(ENGINE_WAIT_S_MAX):
            return await jobs.engines.find()
    except (SlowEngine, trio.TooSlowError):
        log.warning("the container engine did not answer in time", remedy="restart the daemon to run jobs that need it")
        return None
    except NoEngine:
        return None


async def _open_resources(
    settings: Settings,
    key: SigningKey,
    membership: MembershipRecord,
    components: DaemonComponents,
    control: DaemonControl,
) -> None:
    replica = components.peer.replica
    index = BlockIndex(settings.data_dir / "blocks.db")
    with (
        closing(components.executions),
        closing(index),
        closing(components.quotas),
        control.socket.listen() as listener,
        closing(components.tracing) if components.tracing else nullcontext(),
    ):
        async with (
            components.executions.open(),
            open_network(
                key,
                replace(
                    build_network_settings(settings, membership, components.store),
                    aliases=replica.coterie.get_aliases(),
                ),
                components.peer.deliver,
                _build_fetch_handler(components),
                lambda peer: peer in replica.members,
                random.Random(secrets.randbits(64)),
                lambda: replica.members,
                components.store,
                BlockFiles(components.blobs, index),
                replica.coterie.get_awaited_members,
                replica.capacity.file_access.may_read_all,
            ) as network,
        ):
            save_port(settings, network, components.store)
            await _serve(settings, key, components, network, listener, control)


def _build_fetch_handler(components: DaemonComponents) -> RestrictedFetches:
    replica = components.peer.replica
    serve = create_fetch_handler(
        components.blobs,
        components.logs,
        create_log_finder(replica.runs),
        components.uploads,
        components.source_chunks,
        components.downloads,
    )
    images = components.jobs.job_images
    inputs = RunInputs(replica, components.blobs)
    return RestrictedFetches(
        serve, replica, components.blobs.attachments.list_series, lambda: images.read_index().blobs, inputs.may_read
    )


async def _serve(
    settings: Settings,
    key: SigningKey,
    components: DaemonComponents,
    network: Libp2pNetwork,
    listener: socket.socket,
    control: DaemonControl,
) -> None:
    """Run the peer until the user stops it, which sets `stop_requested`, or until it is removed from the coterie."""
    peer, stopping = components.peer, trio.Event()
    notify, stop_requested, reloader = control.notify, control.stop_requested, control.reloader
    assembled = build_services(settings, key, components, network, stop_requested, reloader)
    serve_api = partial(
        serve_control,
        incoming_dir=settings.data_dir / "incoming",
        source_bytes_max=settings.blob_bytes_max,
        version=version("coterie"),
        has_group=bool(settings.socket_group),
    )
    async with trio.open_nursery() as nursery:
        nursery.start_soon(stop_on_signal, stop_requested)
        for cause in (stop_requested, peer.removed):
            nursery.start_soon(_forward_event, cause, stopping)
        for work in assembled.background_tasks:
            nursery.start_soon(work)
        nursery.start_soon(serve_api, listener, assembled.daemon, assembled.services)
        nursery.start_soon(notify.watchdog, lambda: peer.inbox_depth() < settings.inbox_max)
        record_version(settings.data_dir)
        name = peer.replica.coterie.name
        notify.ready(f"{settings.name} in {name}")
        log.info("ready", peer=key.peer_id, coterie=name, socket=str(settings.socket))
        await stopping.wait()
        if peer.removal and not stop_requested.is_set():
            notify.status(peer.removal)  # the process keeps running to report the removal
        elif reloader.restart_requested:
            notify.reloading("restarting")
        else:
            notify.stopping("releasing running jobs")
        log.info("stopping")
        async with trio.open_nursery() as shutdown_nursery:
            shutdown_nursery.start_soon(components.executions.stop)
            shutdown_nursery.start_soon(partial(peer.stop, finish=settings.shutdown == "finish"))
        if stop_requested.is_set():
            control.socket.close()  # no other server follows, so new clients must not wait
        nursery.cancel_scope.cancel()


async def _forward_event(source: trio.Event, target: trio.Event) -> None:
    await source.wait()
    target.set()
