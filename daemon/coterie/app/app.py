"""Runs a daemon: builds its parts from the settings, lets them work, and stops them in order."""

import random
import secrets
import socket
from contextlib import closing, nullcontext
from dataclasses import replace
from functools import partial
from importlib.metadata import version

import structlog
import trio

from coterie.api.server import serve as serve_control
from coterie.api.socket_file import control_socket
from coterie.app.data_directory import instance_lock
from coterie.app.ended_membership import note_removal, removal_of
from coterie.app.event_loop import BootClock, LoopWatch, stop_on_signal
from coterie.app.founding import IDENTITY_FILE, STORE_FILE, Founding, read_founding, require_founding
from coterie.app.letting_in import be_let_in, serve_removed
from coterie.app.log import configure_log
from coterie.app.parts import Parts, assemble
from coterie.app.peer_settings import as_joined, network_settings, remember_port
from coterie.app.runner_settings import isolation_view, runner_settings
from coterie.app.service_notify import ServiceNotify
from coterie.app.services import assemble_services
from coterie.cluster.audit_log import ServedJobs
from coterie.network.adapter import Libp2pNetwork, open_network
from coterie.network.identity_file import load_or_create_identity
from coterie.peer.peer import Peer
from coterie.peer.serving import logs_in, server_of
from coterie.runner.inside.runner_program import labels_in
from coterie.runner.runner import LocalRunner
from coterie.sandbox.processes.client import STEP_NICENESS
from coterie.settings.settings import Settings
from coterie.store.blobs.block_files import BlockFiles, BlockIndex
from coterie.store.blobs.kept_blobs import KeptBlobs
from coterie.store.sqlite import SqliteStore
from coterie.system.blame import user_error_in
from coterie.system.disk import note_version
from coterie.system.wall_clock import unix_ms
from coterie_protocols.identity import SigningKey
from coterie_protocols.workflow.parser import CONTAINERS_LABEL

log = structlog.get_logger(__name__)


def run_daemon(settings: Settings) -> int:
    """Runs one peer until SIGTERM or SIGINT; returns the exit code. Raises UserError where it can't go on."""
    configure_log(settings.log_level, settings.log_format)
    require_founding(settings.data_dir)
    with instance_lock(settings.data_dir):
        key = load_or_create_identity(settings.data_dir / IDENTITY_FILE)
        founding = read_founding(settings.data_dir, key)
        try:
            with LoopWatch() as watch:
                trio.run(_run, as_joined(settings, founding), key, founding, clock=BootClock(), instruments=[watch])
        except BaseExceptionGroup as group:
            raise user_error_in(group) or group from None
    return 0


async def _run(settings: Settings, key: SigningKey, founding: Founding) -> None:
    notify = ServiceNotify.from_environment()
    if said := removal_of(settings.data_dir):
        await serve_removed(settings, said, notify)
        return
    if not founding.is_let_in:
        let_in = await be_let_in(key, founding, settings, network_settings(settings, founding, None), notify)
        if let_in is None:
            return
        founding = let_in
    store = SqliteStore(settings.data_dir / STORE_FILE)
    blobs = KeptBlobs(settings.data_dir / "blobs", settings.blob_bytes_max)
    served = ServedJobs.below(settings.data_dir, unix_ms)
    jobs = replace(
        runner_settings(settings), niceness=STEP_NICENESS, policy=settings.policy.policy(), on_job=served.begin
    )
    runner = LocalRunner(settings.data_dir / "work", blobs, jobs, unix_ms, key)
    try:
        if killed := await runner.clean():
            log.warning("killed what an earlier daemon left running", processes=killed)
        async with runner.ready() as isolation:
            engine = await runner.engine()
            log.info("isolation of jobs", by=str(isolation), containers=str(engine or "none"))
            shown = isolation_view(isolation, settings.slots)
            if shown.problem:
                log.warning(shown.problem, remedy=shown.remedy)
            if not isolation.takes_jobs:
                settings = settings.model_copy(update={"slots": 0})
            programs = labels_in(settings.github.runner_dir)
            labels = (*isolation.labels, *((CONTAINERS_LABEL,) if engine else ()), *programs)
            parts = assemble(settings, key, founding, store, blobs, runner, labels, shown)
            await _open(settings, key, founding, parts, notify)
            parts.snapshot.write(parts.peer.replica)
            said = parts.peer.removal
        if said:
            note_removal(settings.data_dir, said)
            await serve_removed(settings, said, notify)
    finally:
        notify.close()
        blobs.close()
        store.close()
    log.info("stopped")


async def _open(settings: Settings, key: SigningKey, founding: Founding, parts: Parts, notify: ServiceNotify) -> None:
    replica = parts.peer.replica
    index = BlockIndex(settings.data_dir / "blocks.db")
    with (
        closing(parts.executions),
        closing(index),
        closing(parts.quotas),
        control_socket(settings.socket, settings.socket_group) as listener,
        closing(parts.tracing) if parts.tracing else nullcontext(),
    ):
        async with (
            parts.executions.opened(),
            open_network(
                key,
                replace(network_settings(settings, founding, parts.store), aliases=replica.coterie.aliases()),
                parts.peer.deliver,
                server_of(parts.blobs, parts.logs, logs_in(replica.runs)),
                lambda peer: peer in replica.members,
                random.Random(secrets.randbits(64)),
                lambda: replica.members,
                parts.store,
                BlockFiles(parts.blobs, index),
                replica.coterie.awaited_members,
            ) as network,
        ):
            remember_port(settings, network, parts.store)
            await _live(settings, key, parts, network, listener, notify)


async def _live(
    settings: Settings,
    key: SigningKey,
    parts: Parts,
    network: Libp2pNetwork,
    listener: socket.socket,
    notify: ServiceNotify,
) -> None:
    peer, stopping = parts.peer, trio.Event()
    running = assemble_services(settings, key, parts, network, stopping)
    control = partial(
        serve_control,
        incoming_dir=settings.data_dir / "incoming",
        source_bytes_max=settings.blob_bytes_max,
        version=version("coterie"),
        has_group=bool(settings.socket_group),
    )
    async with trio.open_nursery() as nursery:
        nursery.start_soon(stop_on_signal, stopping)
        nursery.start_soon(_stop_when_removed, peer, stopping)
        for work in running.work:
            nursery.start_soon(work)
        nursery.start_soon(control, listener, running.daemon, running.services)
        nursery.start_soon(notify.watchdog, lambda: peer.inbox_depth() < settings.inbox_max)
        note_version(settings.data_dir)
        name = peer.replica.coterie.name
        notify.ready(f"{settings.name} in {name}")
        log.info("ready", peer=key.peer_id, coterie=name, socket=str(settings.socket))
        await stopping.wait()
        if peer.removal:
            notify.status(peer.removal)  # the process goes on, to say so
        else:
            notify.stopping("giving back what runs")
        log.info("stopping")
        async with trio.open_nursery() as ending:
            ending.start_soon(parts.executions.stop)
            ending.start_soon(partial(peer.stop, finish=settings.shutdown == "finish"))
        nursery.cancel_scope.cancel()


async def _stop_when_removed(peer: Peer, stopping: trio.Event) -> None:
    await peer.removed.wait()
    stopping.set()
