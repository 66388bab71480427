"""Prepares a job's own container engine before its sandbox starts."""

import os
import socket
from collections.abc import AsyncGenerator, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path

import trio

from coterie.runner.containers.engine import NoEngine
from coterie.runner.containers.image_stores import JobImageStores, open_job_stores
from coterie.runner.containers.job_engine import STEP_VARIABLES, JobEngineConfig, JobEngineService, find_job_engine
from coterie.runner.jobs.environment import LAST_RESORT_DIR
from coterie.sandbox.isolation.isolation import Confinement
from coterie.sandbox.isolation.job_processes import JobProcesses
from coterie.sandbox.untrusted_files import remove_tree
from coterie.sandbox.workspace import Workspace
from coterie.system.disk import translate_disk_errors
from coterie_protocols.workflow.job_access import CacheAccess
from coterie_protocols.workflow.job_authority import JobAuthority
from coterie_protocols.workflow.model import PlannedJob


@dataclass(frozen=True, slots=True)
class EngineSetup:
    """A job's sandbox with what the engine needs. If the job can have no engine, `remedy` says what is missing."""

    confinement: Confinement
    remedy: str = ""
    variables: Mapping[str, str] = field(default_factory=dict[str, str])
    prepared: tuple[JobEngineConfig, socket.socket, JobImageStores] | None = None

    def create_service(self, processes: JobProcesses) -> tuple[JobEngineService, JobImageStores] | None:
        if self.prepared is None:
            return None
        config, listener, stores = self.prepared
        return JobEngineService(config, listener, processes), stores


@dataclass(frozen=True, slots=True)
class ImageAccess:
    """The directory of the machine's image stores, and what the job may do with caches."""

    directory: Path
    authority: JobAuthority
    access: CacheAccess

    @property
    def scopes(self) -> tuple[str, ...]:
        """The scopes that the job may read. Untrusted code does not get the private images of its base branch."""
        scopes = self.authority.cache_scopes if "restore" in self.access else ()
        return scopes if self.authority.is_trusted else scopes[:1]

    @property
    def saves(self) -> bool:
        return "save" in self.access and bool(self.scopes)


@asynccontextmanager
async def prepare_engine(
    job: PlannedJob, workspace: Workspace, confinement: Confinement, env: Mapping[str, str], images: ImageAccess
) -> AsyncGenerator[EngineSetup]:
    """Create the engine's socket and directories, and remove them on exit. Raise DiskFailed on disk errors."""
    try:
        podman, remedy = await trio.to_thread.run_sync(find_job_engine, confinement, env.get("PATH", "")), ""
    except NoEngine as error:
        podman, remedy = "", str(error)
    if not podman:
        yield EngineSetup(confinement, remedy)
        return
    job_dir = Path(confinement.job_dir)
    temporary_dir = None if images.saves else job_dir.with_suffix(".images")
    async with open_job_stores(images.directory.resolve(), images.scopes, temporary_dir) as stores:
        storages = tuple(store.storage for store in stores.readable)
        client_env = {**env, "HOME": str(workspace.to_job(workspace.home))}
        config = JobEngineConfig(podman, job_dir, job_dir.with_suffix(".client"), storages, client_env)
        try:
            with translate_disk_errors(config.client_dir):
                listener = config.listen()
                os.symlink(podman, workspace.support / LAST_RESORT_DIR / "docker")
            with listener:
                yield EngineSetup(config.extend(confinement), "", STEP_VARIABLES, (config, listener, stores))
        finally:
            remove_tree(config.client_dir)
