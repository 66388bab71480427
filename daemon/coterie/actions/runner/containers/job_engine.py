"""A job's own container engine: rootless Podman inside the job's sandbox, which starts on first use.

The engine is one of the job's processes. It has the job's view of the files, its network and its limits, and it ends
with the job. No request to it needs to be filtered, and nothing that it answers is trusted.
"""

import os
import socket
import sys
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final

import trio

from coterie.actions.runner.containers.engine import Engine, EngineClient, EngineFailed, NoEngine, decode_error
from coterie.sandbox.hosted_paths import DOCKER_SOCKET, ENGINE_RUNTIME_DIR
from coterie.sandbox.isolation.isolation import (
    NO_CONTAINERS_BEHIND_FIREWALL,
    SLIRP_PROGRAM,
    Confinement,
    find_system_program,
)
from coterie.sandbox.isolation.job_processes import (
    CannotStart,
    JobCommand,
    JobProcesses,
    LimitExceeded,
    StandardStreams,
    SupervisorLost,
)
from coterie.sandbox.isolation.remedies import format_ids_remedy
from coterie.sandbox.network.network_config import TUN_DEVICE
from coterie.sandbox.processes.process_calls import open_memfd
from coterie.system.locations import shorten_socket_path
from coterie.system.packages import format_package_command

STARTS_MAX: Final = 3
STOPPED_PREFIX: Final = "##[warning]The job's container engine stopped: "
OUTPUT_BYTES_MAX: Final = 4 * 1024**2
HELPER_COMMAND: Final = (sys.executable, "-I", "-m", "coterie.actions.runner.job_helpers.engine")
STEP_VARIABLES: Final[Mapping[str, str]] = {
    "CONTAINER_HOST": f"unix://{DOCKER_SOCKET}",  # `podman` uses the engine
    "DOCKER_BUILDKIT": "0",  # clients use the engine's builder instead of BuildKit
    "TESTCONTAINERS_RYUK_DISABLED": "true",  # nothing outlives the job, so no container has to clean up
    # If the machine is itself a container, Testcontainers would look for published ports at another address.
    "TESTCONTAINERS_HOST_OVERRIDE": "localhost",
    "TESTCONTAINERS_CONNECTION_MODE": "docker_host",
}
_PACKAGES: Final = ("podman", "crun", SLIRP_PROGRAM, "iptables")
HELPER_DIRS: Final = (
    "/usr/lib/podman",
    "/usr/libexec/podman",
    "/usr/local/lib/podman",
    "/usr/local/libexec/podman",
)
_NETWORK_HELPERS: Final = ("netavark", "aardvark-dns")


def find_job_engine(confinement: Confinement, search_path: str) -> str:
    """Return the path of Podman if a job in this sandbox can have its own engine.

    Otherwise, raise NoEngine with what to do about it.
    """
    if confinement.is_strict:
        raise NoEngine("jobs from forks and Dependabot get no container engine")
    if confinement.firewall_program is not None:
        raise NoEngine(NO_CONTAINERS_BEHIND_FIREWALL)
    if confinement.level != "bwrap":
        raise NoEngine("use the isolation level `bwrap` (see `coterie doctor`)")
    programs = {name: find_system_program(name, search_path) for name in _PACKAGES}
    programs |= {name: find_system_program(name, ":".join(HELPER_DIRS)) for name in _NETWORK_HELPERS}
    if missing := [name for name, path in programs.items() if not path]:
        raise NoEngine(format_package_command(*missing))
    if not os.access(TUN_DEVICE, os.R_OK | os.W_OK):
        raise NoEngine(f"give Coterie's user access to {TUN_DEVICE}")
    if confinement.subordinate:
        return programs["podman"]
    if os.geteuid() == 0 and confinement.network and confinement.slirp_program is None:
        command = format_package_command("nftables")
        raise NoEngine(f"give jobs a private network: `{command}`, and do not set `job_network: shared`")
    raise NoEngine(format_ids_remedy())


@dataclass(frozen=True, slots=True)
class JobEngineConfig:
    """The engine of one job.

    Steps can read `client_dir`, but not modify it. It has the socket and the files for the runner's own commands.
    `stores` are the image stores that the job may read.
    """

    podman: str
    job_dir: Path
    client_dir: Path
    stores: tuple[Path, ...]

    @property
    def socket_path(self) -> Path:
        return self.client_dir / "docker.sock"

    @property
    def state_dir(self) -> Path:
        return self.job_dir / "containers"

    @property
    def storage(self) -> Path:
        return self.state_dir / "storage"

    @property
    def has_storage(self) -> bool:
        """Whether the engine has been used."""
        return os.path.lexists(self.storage)

    def listen(self) -> socket.socket:
        """Create the engine's directories and return its socket. Call this before the sandbox is complete."""
        self.client_dir.mkdir(mode=0o700)
        self.state_dir.mkdir()
        listener = socket.socket(socket.AF_UNIX)
        with shorten_socket_path(self.socket_path) as address:
            listener.bind(address)
        listener.listen(socket.SOMAXCONN)
        self.socket_path.chmod(0o666)  # for every user of the job; the directory keeps the machine's users out
        return listener

    def extend(self, confinement: Confinement) -> Confinement:
        """Add what the engine needs to the job's sandbox."""
        return replace(
            confinement,
            shown=(*confinement.shown, *map(str, (self.client_dir, *self.stores))),
            aliases=(
                *confinement.aliases,
                (str(self.socket_path), DOCKER_SOCKET),
                (str(self.state_dir), ENGINE_RUNTIME_DIR),
            ),
            devices=(*confinement.devices, TUN_DEVICE),
        )


@dataclass(frozen=True, slots=True)
class JobEngine(Engine):
    """A job's engine as the runner uses it. The client runs in the sandbox too, because it reads files."""

    processes: JobProcesses = field(kw_only=True)

    def __str__(self) -> str:
        return "podman, in the job's sandbox"

    async def _run(self, arguments: Sequence[str]) -> tuple[int, bytes, bytes]:
        command = JobCommand((*self.command, *arguments), self.build_environment(), Path("/"))
        try:
            code, (output, errors) = await _run_captured(self.processes, command, {}, "oe")
        except (CannotStart, LimitExceeded, SupervisorLost) as error:
            raise EngineFailed(str(error)) from None
        return code, output, errors


class JobEngineService:
    """Starts a job's engine when a client connects to `listener`."""

    def __init__(
        self, config: JobEngineConfig, listener: socket.socket, processes: JobProcesses, env: Mapping[str, str]
    ) -> None:
        self.config = config
        self._env = env
        self._listener = listener
        self._processes = processes
        self._scope = trio.CancelScope(shield=True)  # the steps of a cancelled job still need their containers
        self._stopped = trio.Event()
        self.has_started = False

    def create_client(self) -> EngineClient:
        async def get_processes() -> JobProcesses:
            return self._processes

        env = {**self._env, **STEP_VARIABLES}
        engine = JobEngine(self.config.podman, True, "", True, frozenset(), env=env, processes=self._processes)
        return EngineClient(engine, self.config.client_dir, get_processes)

    async def serve(self, on_start: Callable[[], Awaitable[None]], write: Callable[[str], None]) -> None:
        """Run until `stop`. The engine restarts if it is killed, as it is when the job exceeds a limit."""
        with self._scope, self._listener:
            for _ in range(STARTS_MAX):
                await trio.lowlevel.wait_readable(self._listener)
                self.has_started = True
                await on_start()
                write(STOPPED_PREFIX + await self._run())
        self._stopped.set()

    async def _run(self) -> str:
        """Run the engine until it exits, and return the reason."""
        config = self.config
        argv = (*HELPER_COMMAND, "serve", config.podman, str(config.storage), *map(str, config.stores))
        command, listener = JobCommand(argv, self._env, Path("/")), {"c": self._listener.fileno()}
        try:
            code, [output] = await _run_captured(self._processes, command, listener, "m")
        except (CannotStart, LimitExceeded, SupervisorLost) as error:
            return str(error)
        return decode_error(output) or f"exit code {code}"

    def cancel(self) -> None:
        self._scope.cancel()

    async def stop(self) -> None:
        """Stop the engine. Its containers run until the job's processes are killed."""
        self.cancel()
        await self._stopped.wait()


async def _run_captured(
    processes: JobProcesses, command: JobCommand, inherited: Mapping[str, int], roles: str
) -> tuple[int, list[bytes]]:
    """Run a command with the `inherited` descriptors. Return its exit code, and the end of each output in `roles`."""
    with ExitStack() as stack:
        files = [stack.enter_context(open(open_memfd(), "rb")) for _ in roles]  # noqa: ASYNC230 - it is in memory
        descriptors = [*inherited.values(), *(file.fileno() for file in files)]
        streams = StandardStreams("".join(inherited) + roles, [os.dup(descriptor) for descriptor in descriptors])
        exit_status = await processes.run(command, stack.enter_context(closing(streams)))
        for file in files:
            file.seek(max(0, os.fstat(file.fileno()).st_size - OUTPUT_BYTES_MAX))
        return exit_status.returncode, [file.read(OUTPUT_BYTES_MAX) for file in files]
