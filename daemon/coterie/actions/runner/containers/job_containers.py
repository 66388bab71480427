"""Manages the containers of one job: the job container, service containers and action containers.

Source: actions/runner, ContainerOperationProvider.cs.
"""

import os
from collections.abc import AsyncGenerator, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

import trio

from coterie.actions.runner.containers.engine import EngineClient, EngineFailed, MachineSupervisor, NoEngine
from coterie.actions.runner.containers.engines import EngineProvider, generate_owner_id, remove_owned
from coterie.actions.runner.containers.job_engine import JobEngineService
from coterie.actions.runner.containers.workspace_mover import WorkspaceMover
from coterie.actions.runner.files.exchange import ExchangeDirectory
from coterie.actions.runner.jobs.job_trace import JobTrace
from coterie.actions.runner.steps.step_use import JobStepFailed
from coterie.formats.humanize import format_binary_size
from coterie.formats.lines import SplitPolicy
from coterie.sandbox.gpu_pool import NO_GPU_ACCESS, GpuAccess
from coterie.sandbox.isolation.isolation import NO_CONTAINERS_BEHIND_FIREWALL, Level, ResourceLimits
from coterie.sandbox.isolation.job_processes import JobProcesses
from coterie.sandbox.kill_switch import KillSwitch
from coterie.sandbox.processes.limits import suggest_memory_label
from coterie.sandbox.untrusted_files import remove_tree
from coterie.sandbox.workspace import Workspace
from coterie.system.directories import open_directory
from coterie_protocols.policy import describe_sandbox_gap
from coterie_protocols.workflow.model import Json

if TYPE_CHECKING:  # imported lazily, because most jobs use no containers
    from coterie.actions.runner.containers.factory import ContainerFactory
    from coterie.actions.runner.containers.job_container import JobContainer
    from coterie.actions.runner.containers.services import OpenPort, ServiceContainers
    from coterie.actions.runner.containers.spec import ContainerSpec
    from coterie.actions.runner.images.image_stores import JobImageStores

REMOVAL_S_MAX: Final = 60.0
LOGS_S_MAX: Final = 10.0
SupervisorContext = AbstractAsyncContextManager[JobProcesses]


@dataclass(frozen=True, slots=True)
class ContainerJobConfig:
    """The directories, log, limits and network access of the job that the containers belong to.

    `variables` are the machine's defaults for steps in containers. `tools` are the installations in its tool cache.
    The `token_files` in those are hidden. A job that `is_strict` cannot have containers. `own_engine` is set if
    steps have an engine, and `engine_remedy` otherwise says what is missing.
    """

    repository: str
    workspace: Workspace
    exchange: ExchangeDirectory
    write: Callable[[str], None]
    level: Level
    limits: ResourceLimits
    network: bool
    has_private_network: bool
    gpus: GpuAccess = NO_GPU_ACCESS
    variables: Mapping[str, str] = field(default_factory=dict[str, str])
    tools: Sequence[Path] = ()
    token_files: Sequence[str] = ()
    is_strict: bool = False
    has_firewall: bool = False
    volumes: Mapping[str, bool] = field(default_factory=dict[str, bool])
    """The machine's volumes, each with whether it is writable."""
    uses_machine_logins: bool = False
    kill_switch: KillSwitch = field(default_factory=KillSwitch)
    own_engine: "tuple[JobEngineService, JobImageStores] | None" = None
    engine_remedy: str = ""
    trace: JobTrace = field(default_factory=JobTrace)
    split_policy: SplitPolicy | None = None


class JobContainers:
    """The containers of one job. `job` is the container in which steps run, if any.

    The engine is not contacted before `open`, since most jobs do not need it.
    """

    def __init__(
        self,
        engines: EngineProvider,
        setup: ContainerJobConfig,
        nursery: trio.Nursery,
        directory: Path,
        start: Callable[[], SupervisorContext],
        open_port: "OpenPort",
    ) -> None:
        self._engines = engines
        self._setup = setup
        self.variables = setup.variables
        self._nursery = nursery
        self._directory = directory
        self._supervisor = MachineSupervisor(nursery, start)
        self.engine_remedy = setup.engine_remedy
        self._lock = trio.Lock()
        self._open_port = open_port
        self._factory: ContainerFactory | None = None
        self._sampling = trio.CancelScope()
        self.job: JobContainer | None = None
        self.network = ""
        self.workspace_mover = WorkspaceMover(setup.workspace)
        self._services: ServiceContainers | None = None

    async def open(self, *, needs_gpus: bool = False) -> "ContainerFactory":
        """Select the engine and make the job's directories writable by any container user.

        Raise JobStepFailed on failure.
        """
        async with self._lock:
            if self._factory is None:
                self._factory = await self._create_factory(needs_gpus or bool(self._setup.gpus.reserved))
            return self._factory

    async def _create_factory(self, needs_gpus: bool) -> "ContainerFactory":
        from coterie.actions.runner.containers.factory import ContainerFactory
        from coterie.actions.runner.containers.rules import ContainerRules
        from coterie.actions.runner.images.images import StoredImages
        from coterie.actions.runner.images.pulls import ImagePuller

        setup = self._setup
        if setup.is_strict:  # the engine creates a container's network outside the job's firewall
            raise JobStepFailed(describe_sandbox_gap("containers"))
        if setup.has_firewall:
            raise JobStepFailed(NO_CONTAINERS_BEHIND_FIREWALL)
        try:
            engine = await self._engines.find()
        except NoEngine as error:
            raise JobStepFailed(f"no container engine is available on this machine ({error}); {error.hint}") from None
        make_world_writable(setup.workspace, setup.tools)
        setup.exchange.make_world_writable()
        self._directory.mkdir(mode=0o700)
        client = EngineClient(engine, self._directory, self._supervisor.get_processes)
        puller, stored = ImagePuller(client, setup.write, setup.uses_machine_logins), None
        if setup.own_engine is not None and engine.is_podman and not needs_gpus:
            service, stores = setup.own_engine
            job_puller = ImagePuller(service.create_client(), setup.write, setup.uses_machine_logins)
            puller, stored, engine = job_puller, StoredImages(stores, job_puller, puller), job_puller.client.engine
        client.split_policy = puller.client.split_policy = setup.split_policy
        rules = ContainerRules(
            engine, generate_owner_id(), setup.workspace, setup.level, setup.limits, setup.network, setup.gpus
        )
        is_private = stored is not None and setup.has_private_network
        factory = ContainerFactory(puller, rules, setup.write, stored, setup.trace, is_private)
        if stored is None:
            self._nursery.start_soon(self._engines.remove_orphans)
            self._nursery.start_soon(self._sample_usage, factory)
        return factory

    async def _sample_usage(self, factory: "ContainerFactory") -> None:
        with self._sampling:
            await factory.usage.run(factory.client.engine)

    def is_open(self) -> bool:
        return self._factory is not None

    def take_usage(self) -> tuple[int, int]:
        """Return the containers' CPU time in milliseconds and their peak memory in bytes since the previous call."""
        return (0, 0) if self._factory is None else self._factory.usage.take()

    def explain_failure(self) -> str:
        """Return a message if a container ran out of memory during the current step, or an empty string."""
        if self._factory is None or not self._factory.usage.has_run_out_of_memory():
            return ""
        message, limit = "A container of the job ran out of memory.", self._setup.limits.memory
        if not limit:
            return message
        return f"{message} It may use at most {format_binary_size(limit)} (job_memory). {suggest_memory_label(limit)}"

    def build_context(self) -> dict[str, Json]:
        """Return the `container` and `services` entries of the `job` context."""
        if self._services is None:
            return {}
        container: Json = {"network": self.network, **({"id": self.job.id} if self.job else {})}
        return {"container": container, "services": self._services.build_context(self.network)}

    def build_network_options(self) -> list[str]:
        """Return the options that attach a container to the job's network, if it has one."""
        return [] if self._services is None else ["--network", self.network, *self._services.build_host_options()]

    async def start(self, job: "ContainerSpec | None", services: "Mapping[str, ContainerSpec]") -> None:
        """Start the job container and services, and wait until the services are healthy. Raise JobStepFailed."""
        from coterie.actions.runner.containers.job_container import map_job_paths, start_job_container
        from coterie.actions.runner.containers.services import ServiceContainers

        specs = (*services.values(), *([job] if job else []))
        factory = await self.open(needs_gpus=any("--gpus" in spec.options for spec in specs))
        rules, engine, write = factory.rules, factory.client.engine, self._setup.write
        network = f"{rules.owner}-network"
        try:
            await engine.query("network", "create", *([] if rules.network else ["--internal"]), network)
        except EngineFailed as error:
            raise JobStepFailed(f"{engine} cannot create a network for the job's containers: {error}") from None
        self.network = network
        service_containers = self._services = ServiceContainers(
            factory, self._open_port if self._setup.has_private_network and factory.stored is None else None
        )
        for name, spec in services.items():
            await service_containers.start(name, spec, self.build_network_options())
        if job is not None:
            write(f"##[group]Starting job container {job.image} ({engine})")
            paths = map_job_paths(rules.workspace, self._setup.repository)
            # The job's tool cache links to these paths.
            mounts = (word for volume in self._list_machine_mounts() for word in ("--volume", volume))
            options = (*self.build_network_options(), *mounts)
            self.job = await start_job_container(factory, self._setup.exchange, paths, options, job, self.variables)
            write("##[endgroup]")
        for name, spec in services.items():
            await service_containers.wait_until_healthy(name, spec)

    def _list_machine_mounts(self) -> list[str]:
        volumes = [f"{path}:{path}:{'rw' if writable else 'ro'}" for path, writable in self._setup.volumes.items()]
        for tool in self._setup.tools:
            target = tool.resolve()
            files = (file for file in map(Path, self._setup.token_files) if file.is_relative_to(target))
            files = (file for file in files if not file.is_dir())  # a device cannot be mounted on a directory
            volumes += (f"{tool}:{tool}:ro", *(f"{os.devnull}:{tool / file.relative_to(target)}:ro" for file in files))
        return volumes

    @property
    def has_used_own_engine(self) -> bool:
        return self._setup.own_engine is not None and self._setup.own_engine[0].has_started

    async def stop_own_engine(self) -> None:
        """Stop the job's own engine. Call this before killing the job's processes, which include its containers."""
        if self._setup.own_engine is not None:
            if self._factory is not None and self._factory.stored is not None:
                await self._write_service_logs()
            await self._setup.own_engine[0].stop()

    async def _write_service_logs(self) -> None:
        if self._services is not None:
            with self._setup.kill_switch.allow_grace(), trio.move_on_after(LOGS_S_MAX):
                await self._services.write_logs()

    async def close(self) -> None:
        """Remove the job's resources from the machine's engine. What cannot be removed now is after the next start."""
        self._sampling.cancel()
        if self._setup.own_engine is not None:
            self._setup.own_engine[0].cancel()
        if (factory := self._factory) is not None and factory.stored is None:
            with trio.CancelScope(shield=True):
                await self._write_service_logs()
                try:
                    with trio.fail_after(REMOVAL_S_MAX):
                        await remove_owned(factory.client.engine, lambda other: other == factory.rules.owner)
                        await restore_ownership(factory)
                except (EngineFailed, trio.TooSlowError) as error:
                    reason = str(error) or f"timed out after {REMOVAL_S_MAX:g} s"
                    self._setup.write(f"##[warning]cannot remove the job's containers: {reason}")
        self._supervisor.close()


@asynccontextmanager
async def job_containers(
    engines: EngineProvider, setup: ContainerJobConfig, start: Callable[[], SupervisorContext], open_port: "OpenPort"
) -> AsyncGenerator[JobContainers]:
    """Yield the `JobContainers` of one job, and remove the containers on exit."""
    directory = setup.workspace.root.with_suffix(".engine")
    try:
        async with trio.open_nursery() as nursery:
            containers = JobContainers(engines, setup, nursery, directory, start, open_port)
            if setup.own_engine is not None:
                service, stores = setup.own_engine
                on_start = partial(_prepare_engine_start, setup, service.config.podman, stores)
                nursery.start_soon(service.serve, on_start, setup.write)
            try:
                yield containers
            finally:
                await containers.close()
    finally:
        if directory.exists():
            remove_tree(directory)


async def _prepare_engine_start(setup: ContainerJobConfig, podman: str, stores: "JobImageStores") -> None:
    make_world_writable(setup.workspace, setup.tools)
    for store in stores.readable:  # a daemon may have been killed during a pull
        await store.repair(podman, setup.write)


def make_world_writable(workspace: Workspace, tools: Sequence[Path] = ()) -> None:
    """Make the job's directories writable by any user. The private parent directory keeps other host users out."""
    workspace.root.parent.chmod(0o700)
    # Package mirror settings and links to the machine's tools have created some subdirectories already.
    versions = [workspace.tools.joinpath(*tool.parts[-3:-1]) for tool in tools]
    prepared = (workspace.home / ".config", workspace.home / ".cargo", *versions, *(path.parent for path in versions))
    for directory in (workspace.source, workspace.home, workspace.temp, workspace.tools, workspace.files, *prepared):
        with (
            suppress(NotADirectoryError, FileNotFoundError, PermissionError),  # a step has replaced it
            open_directory(workspace.root, directory.relative_to(workspace.root).parts) as descriptor,
        ):
            os.fchmod(descriptor, 0o777)
    workspace.root.chmod(0o755)
    with (
        suppress(NotADirectoryError, FileNotFoundError, PermissionError),
        open_directory(workspace.actions, ()) as descriptor,
    ):
        os.fchmod(descriptor, 0o755)


async def restore_ownership(factory: "ContainerFactory") -> None:
    """Make the current user the owner of the job's files, so that it can delete the files of container users."""
    engine, root = factory.client.engine, factory.rules.workspace.root
    if not os.geteuid():
        return
    owner = "0:0" if engine.is_rootless else f"{os.geteuid()}:{os.getegid()}"
    for image in dict.fromkeys(factory.images):
        options = ("--rm", "--user", "0:0", "--network", "none", "--volume", f"{root}:/job", "--entrypoint", "chown")
        try:
            await engine.query("run", *options, image, "-R", "-h", owner, "/job")
        except EngineFailed:
            continue  # an image without chown
        return
