"""Runs the containers of one job: its own, its services, and those of its actions.

Source: actions/runner, ContainerOperationProvider.cs.
"""

import os
from collections.abc import AsyncGenerator, Callable, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Final

import trio

from coterie.runner.containers.engine import EngineClient, EngineFailed, NoEngine
from coterie.runner.containers.engines import INSTALL_HINT, Engines, new_owner, remove_owned
from coterie.runner.files.exchange import ExchangeFolder
from coterie.runner.steps.step_use import JobStepFailed
from coterie.sandbox.isolation.isolation import Level, Limits
from coterie.sandbox.isolation.job_processes import JobProcesses
from coterie.sandbox.untrusted_files import remove_tree
from coterie.sandbox.workspace import Workspace
from coterie_protocols.workflow.model import Json

if TYPE_CHECKING:  # most jobs have no containers: they need not wait until this is loaded
    from coterie.runner.containers.creation import Creation
    from coterie.runner.containers.job_container import JobContainer
    from coterie.runner.containers.services import OpenPort, Services
    from coterie.runner.containers.spec import ContainerSpec

REMOVAL_S_MAX: Final = 60.0
LOGS_S_MAX: Final = 10.0
Supervised = AbstractAsyncContextManager[JobProcesses]


@dataclass(frozen=True, slots=True)
class JobSetup:
    """The job that the containers belong to: its folders, its log, and what it may use and reach."""

    repository: str
    workspace: Workspace
    exchange: ExchangeFolder
    write: Callable[[str], None]
    level: Level
    limits: Limits
    network: bool
    own_network: bool


class JobContainers:
    """Starts them; `job` is the one in which steps run, if there is one.

    Nothing is asked of the engine before `open`, since most jobs need none.
    """

    def __init__(
        self,
        engines: Engines,
        setup: JobSetup,
        nursery: trio.Nursery,
        folder: Path,
        start: Callable[[], Supervised],
        open_port: "OpenPort",
    ) -> None:
        self._engines = engines
        self._setup = setup
        self._nursery = nursery
        self._folder = folder
        self._start = start
        self._open_port = open_port
        self._creation: Creation | None = None
        self.job: JobContainer | None = None
        self.network = ""
        self._services: Services | None = None

    async def open(self) -> "Creation":
        """Finds the engine, and makes the job's folders fit for whatever user a container has. Raises JobStepFailed."""
        if self._creation is None:
            from coterie.runner.containers.creation import Creation
            from coterie.runner.containers.rules import ContainerRules

            setup = self._setup
            try:
                engine = await self._engines.find()
            except NoEngine as error:
                raise JobStepFailed(f"This machine has no container engine ({error}); {INSTALL_HINT}") from None
            open_to_all(setup.workspace)
            setup.exchange.open_to_all()
            self._nursery.start_soon(self._engines.tidy)
            self._folder.mkdir(mode=0o700)
            client = EngineClient(engine, self._folder, self._nursery, self._start)
            rules = ContainerRules(engine, new_owner(), setup.workspace, setup.level, setup.limits, setup.network)
            self._creation = Creation(client, rules, setup.write)
        return self._creation

    def context(self) -> dict[str, Json]:
        """`container` and `services` of the `job` context."""
        if self._services is None:
            return {}
        container: Json = {"network": self.network, **({"id": self.job.id} if self.job else {})}
        return {"container": container, "services": self._services.context(self.network)}

    def network_options(self) -> list[str]:
        """The options that join a container to the job's network; none if it has no network."""
        return [] if self._services is None else ["--network", self.network, *self._services.host_options()]

    async def start(self, job: "ContainerSpec | None", services: "Mapping[str, ContainerSpec]") -> None:
        """Starts the job's container and its services, and waits for these to be healthy. Raises JobStepFailed."""
        from coterie.runner.containers.job_container import places_of_job, start_job_container
        from coterie.runner.containers.services import Services

        creation = await self.open()
        rules, engine, write = creation.rules, creation.client.engine, self._setup.write
        network = f"{rules.owner}-network"
        try:
            await engine.ask("network", "create", *([] if rules.network else ["--internal"]), network)
        except EngineFailed as error:
            raise JobStepFailed(f"{engine} cannot make a network for the job's containers: {error}") from None
        self.network = network
        running = self._services = Services(creation, self._open_port if self._setup.own_network else None)
        for name, spec in services.items():
            await running.start(name, spec, self.network_options())
        if job is not None:
            write(f"##[group]Starting the job's container {job.image} ({engine})")
            places = places_of_job(rules.workspace, self._setup.repository)
            self.job = await start_job_container(creation, self._setup.exchange, places, self.network_options(), job)
            write("##[endgroup]")
        for name, spec in services.items():
            await running.until_healthy(name, spec)

    async def close(self) -> None:
        """Removes all that was made for the job. What cannot be removed now is when this program starts again."""
        creation = self._creation
        if creation is None:
            return
        client, owner = creation.client, creation.rules.owner
        with trio.CancelScope(shield=True):
            if self._services is not None:
                with trio.move_on_after(LOGS_S_MAX):
                    await self._services.tell_logs()
            try:
                with trio.fail_after(REMOVAL_S_MAX):
                    await remove_owned(client.engine, lambda other: other == owner)
                    await give_back(creation)
            except (EngineFailed, trio.TooSlowError) as error:
                reason = str(error) or f"it took more than {REMOVAL_S_MAX:g} s"
                self._setup.write(f"##[warning]The job's containers cannot be removed: {reason}")
            client.close()


@asynccontextmanager
async def job_containers(
    engines: Engines, setup: JobSetup, start: Callable[[], Supervised], open_port: "OpenPort"
) -> AsyncGenerator[JobContainers]:
    """The containers of one job; they are gone when the context is left."""
    folder = setup.workspace.root.with_suffix(".engine")
    try:
        async with trio.open_nursery() as nursery:
            containers = JobContainers(engines, setup, nursery, folder, start, open_port)
            try:
                yield containers
            finally:
                await containers.close()
    finally:
        if folder.exists():
            remove_tree(folder)


def open_to_all(workspace: Workspace) -> None:
    """Lets any user write there; nobody else on this machine comes by, since the folder around it is closed."""
    workspace.root.parent.chmod(0o700)
    for folder in (workspace.source, workspace.home, workspace.temp, workspace.tools, workspace.files):
        folder.chmod(0o777)
    workspace.actions.chmod(0o755)


async def give_back(creation: "Creation") -> None:
    """Makes this user the owner of all in the job's folders: what others left there could not be removed."""
    engine, root = creation.client.engine, creation.rules.workspace.root
    if not os.geteuid():
        return
    owner = "0:0" if engine.is_rootless else f"{os.geteuid()}:{os.getegid()}"
    for image in dict.fromkeys(creation.images):
        options = ("--rm", "--user", "0:0", "--network", "none", "--volume", f"{root}:/job", "--entrypoint", "chown")
        try:
            await engine.ask("run", *options, image, "-R", "-h", owner, "/job")
        except EngineFailed:
            continue  # an image without chown
        return
