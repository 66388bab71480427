"""Prepares a job's own container engine and its Docker client before its steps start, and saves its layers after."""

import os
import socket
from collections.abc import AsyncGenerator, Callable, Mapping, Sequence
from contextlib import ExitStack, asynccontextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path

from coterie.actions.runner.built_in import has_remote_builder
from coterie.actions.runner.containers.docker_client import DockerClient, find_client, find_daemon_variables
from coterie.actions.runner.containers.engine import NoEngine
from coterie.actions.runner.containers.job_engine import (
    STEP_VARIABLES,
    JobEngineConfig,
    JobEngineService,
    find_job_engine,
)
from coterie.actions.runner.images.image_stores import JobImageStores, clean_stores, open_job_stores
from coterie.actions.runner.images.layer_extraction import JobStorage
from coterie.actions.runner.images.saved_layers import LayerSet, SavedLayers
from coterie.actions.runner.jobs.environment import COMMANDS_DIR, LAST_RESORT_DIR
from coterie.actions.runner.jobs.job_trace import JobTrace
from coterie.actions.runner.output.masks import Masker
from coterie.sandbox.isolation.isolation import Confinement
from coterie.sandbox.isolation.job_processes import JobProcesses
from coterie.sandbox.untrusted_files import remove_tree
from coterie.sandbox.workspace import Workspace
from coterie.system.disk import translate_disk_errors
from coterie_protocols.workflow.authority.job_access import CacheAccess
from coterie_protocols.workflow.authority.job_authority import JobAuthority
from coterie_protocols.workflow.model import PlannedJob


@dataclass(frozen=True, slots=True)
class EngineSetup:
    """A job's sandbox with what the engine needs. If the job can have no engine, `remedy` says what is missing."""

    confinement: Confinement
    remedy: str = ""
    variables: Mapping[str, str] = field(default_factory=dict[str, str])
    prepared: tuple[JobEngineConfig, socket.socket, JobImageStores] | None = None
    has_layers: bool = False
    podman: str = ""
    is_builder: bool = False
    client: DockerClient | None = None
    """None if the job's steps cannot use this machine's client."""

    def install_client(self, workspace: Workspace) -> None:
        """Add the Docker commands and plugins to a job's prepared environment. Raise DiskFailed on disk errors."""
        with translate_disk_errors(workspace.home):
            if self.podman:
                os.symlink(self.podman, workspace.support / LAST_RESORT_DIR / "docker")
            if self.client is not None:
                self.client.install(workspace.home, workspace.support / COMMANDS_DIR)

    def create_service(
        self, processes: JobProcesses, workspace: Workspace, env: Mapping[str, str]
    ) -> tuple[JobEngineService, JobImageStores] | None:
        if self.prepared is None:
            return None
        config, listener, stores = self.prepared
        env = {**env, "HOME": str(workspace.to_job(workspace.home))}
        return JobEngineService(config, listener, processes, env), stores


@dataclass(frozen=True, slots=True)
class ImageAccess:
    """The directory of the machine's image stores, what the job may do with caches, and its secrets and log."""

    directory: Path
    authority: JobAuthority
    access: CacheAccess
    masker: Masker
    write: Callable[[str], None]
    trace: JobTrace

    @property
    def scopes(self) -> tuple[str, ...]:
        """The scopes that the job may read. Untrusted code does not get the private images of its base branch."""
        scopes = self.authority.cache_scopes if "restore" in self.access else ()
        return scopes if self.authority.is_trusted else scopes[:1]

    @property
    def saves(self) -> bool:
        return "save" in self.access and bool(self.scopes)


@asynccontextmanager
async def prepare_engine(job: PlannedJob, setup: EngineSetup, images: ImageAccess) -> AsyncGenerator[EngineSetup]:
    """Create the engine's socket and directories, and remove them on exit. Raise DiskFailed on disk errors."""
    if not setup.podman:
        yield setup
        return
    job_dir, image_dir = Path(setup.confinement.job_dir), images.directory.resolve()
    temporary_dir, layers = job_dir.with_suffix(".images"), SavedLayers(image_dir)
    async with open_job_stores(image_dir, images.scopes, temporary_dir, saves=images.saves) as stores:
        with ExitStack() as stack:
            storages = [store.storage for store in stores.readable]
            sets = layers.open(stack, images.scopes, storages)
            storages += [item.storage for item in sets]
            config = JobEngineConfig(setup.podman, job_dir, job_dir.with_suffix(".client"), tuple(storages))
            stack.callback(remove_tree, config.client_dir)
            with translate_disk_errors(config.client_dir):
                listener = stack.enter_context(config.listen())
            confinement = config.extend(setup.confinement)
            yield replace(setup, confinement=confinement, prepared=(config, listener, stores), has_layers=bool(sets))
            # The files of a deployment's image may have secrets that other branches must not read.
            if images.saves and job.environment is None and config.has_storage and not images.trace.is_tainted:
                await _save_layers(layers, JobStorage(job_dir, config.storage), sets, images)
    if config.has_storage:  # a run without a daemon has no periodic cleanup
        await clean_stores(image_dir, lambda message: images.write(f"##[warning]{message}"))


def find_engine_setup(job: PlannedJob, confinement: Confinement, search_path: str) -> EngineSetup:
    """Find the programs for `prepare_engine`. This call blocks, because the PATH may have a slow file system."""
    uses_client = job.container is None  # a container has its own programs
    try:
        podman = find_job_engine(confinement, search_path)
    except NoEngine as error:
        if confinement.level != "host":
            return EngineSetup(confinement, str(error))
        client = find_client(search_path, has_own_engine=False) if uses_client else None
        return EngineSetup(confinement, str(error), find_daemon_variables(), client=client)
    is_builder = not has_remote_builder(job)
    client = find_client(search_path, has_own_engine=is_builder) if uses_client else None
    if client and client.user_files:
        confinement = replace(confinement, shown=(*confinement.shown, *client.user_files))
    return EngineSetup(confinement, variables=STEP_VARIABLES, podman=podman, is_builder=is_builder, client=client)


async def _save_layers(layers: SavedLayers, storage: JobStorage, sets: Sequence[LayerSet], images: ImageAccess) -> None:
    try:
        await layers.save(storage, images.scopes[0], sets, images.masker.reveals_secret)
    except (OSError, ValueError) as error:
        images.write(f"##[warning]cannot save the job's image layers for later jobs: {error}")
