"""The command-line interface to the local container engine, Podman or Docker.

`Engine.query` runs short commands. Each job has an `EngineClient`, whose processes can be terminated and whose output
goes to the job's log.
"""

import json
import os
import re
import shutil
import signal
import subprocess
from collections import deque
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from copy import copy
from dataclasses import dataclass
from itertools import count
from pathlib import Path
from types import MappingProxyType
from typing import Any, Final, Literal

import trio

from coterie.actions.runner.steps.step_use import JobStepFailed
from coterie.formats.lines import SplitPolicy
from coterie.sandbox.isolation.job_processes import (
    CannotStart,
    CommandOutput,
    Exit,
    JobCommand,
    JobProcesses,
    LimitExceeded,
    SupervisorLost,
)
from coterie.sandbox.output_reader import OutputListener
from coterie.system.packages import format_package_command

EngineChoice = Literal["auto", "podman", "docker", "none"]
"""The values of the `container_engine` setting."""
PROBE_S_MAX: Final = 20.0
"""If the engine does not answer this soon at startup, the daemon takes no container jobs until it restarts."""
QUERY_S_MAX: Final = 60.0
_PREFERENCE_ORDER: Final = ("podman", "docker")
"""Podman is preferred: when it is rootless, a container escape gains only the privileges of the daemon's user."""


class EngineFailed(Exception):
    """An engine command failed. The message is the last line of its error output."""


class QueryTimeout(EngineFailed):
    """An engine command did not finish in time."""


class NoEngine(Exception):
    """No usable container engine was found. The message gives the reason."""

    hint = (
        f"install or repair podman (`{format_package_command('podman')}`) or docker, and set `container_engine` to auto"
    )


class SlowEngine(NoEngine):
    """An engine did not answer in time, so it is unknown whether it works."""

    hint = "try again when the machine is less busy, or see how long `podman info` or `docker info` takes"


@dataclass(frozen=True, slots=True)
class Engine:
    """A working container engine. `limits` names the resource limits that it can enforce: memory, cpu, pids."""

    program: str
    is_podman: bool
    version: str
    is_rootless: bool
    limits: frozenset[str]
    image_store: str = ""
    """The directory of Podman's images."""
    arguments: tuple[str, ...] = ()
    """The arguments that precede those of each command."""
    env: Mapping[str, str] | None = None
    """The environment of the client, if it is not that of this process."""

    @property
    def command(self) -> tuple[str, ...]:
        return self.program, *self.arguments

    def build_environment(self) -> dict[str, str]:
        return dict(os.environ if self.env is None else self.env)

    def __str__(self) -> str:
        rootless = ", rootless" if self.is_rootless else ""
        return f"{'podman' if self.is_podman else 'docker'} {self.version}{rootless}"

    async def query(self, *arguments: str, timeout_s: float = QUERY_S_MAX) -> str:
        """Run a command that leaves no process behind and return its output. Raise EngineFailed on failure."""
        try:
            with trio.fail_after(timeout_s):
                code, output, errors = await self._run(arguments)
        except trio.TooSlowError:
            raise QueryTimeout(f"{arguments[0]} timed out after {timeout_s:g} s") from None
        if code:
            raise EngineFailed(decode_error(errors) or f"exit code {code}")
        return output.decode("utf-8", "replace")

    async def _run(self, arguments: Sequence[str]) -> tuple[int, bytes, bytes]:
        try:
            process = await trio.run_process(
                [*self.command, *arguments],
                capture_stdout=True,
                capture_stderr=True,
                check=False,
                cwd="/",
                env=self.env,
            )
        except OSError as error:
            raise EngineFailed(f"{self.program}: {error.strerror}") from None
        return process.returncode, process.stdout, process.stderr


def find_engine(choice: EngineChoice) -> Engine:
    """Return the configured engine, or the first that responds. Raise NoEngine if there is none.

    Blocks for up to PROBE_S_MAX per engine.
    """
    if choice == "none":
        raise NoEngine("container_engine is none")
    errors, kind = list[str](), NoEngine
    for name in _PREFERENCE_ORDER if choice == "auto" else (choice,):
        program = shutil.which(name)
        if program is None:
            errors.append(f"{name} is not installed")
            continue
        try:
            return _probe(program)
        except subprocess.TimeoutExpired:
            errors.append(f"{name} did not answer within {PROBE_S_MAX:g} s")
            kind = SlowEngine
        except NoEngine as error:
            errors.append(f"{name} is not responding: {error}")
    raise kind("; ".join(errors))


def _probe(program: str) -> Engine:
    command = (program, "info", "--format", "{{json .}}")
    try:
        process = subprocess.run(
            command, stdin=subprocess.DEVNULL, capture_output=True, timeout=PROBE_S_MAX, check=False, cwd="/"
        )
        info: dict[str, Any] = json.loads(process.stdout) if process.stdout.strip() else {}
    except (OSError, ValueError) as error:
        raise NoEngine(str(error)) from None
    if "host" in info:  # Podman, possibly installed under the name `docker`
        host, version = info["host"], str(info["version"]["Version"])
        limits = frozenset(host.get("cgroupControllers") or ())
        is_rootless, store = bool(host["security"]["rootless"]), str(info.get("store", {}).get("graphRoot", ""))
        return Engine(program, True, version, is_rootless, limits & {"memory", "cpu", "pids"}, store)
    if process.returncode or not info.get("ServerVersion"):
        problems = info.get("ServerErrors") or [decode_error(process.stderr) or f"exit code {process.returncode}"]
        raise NoEngine(str(problems[0]))
    limit_keys = {"memory": "MemoryLimit", "cpu": "CpuCfsQuota", "pids": "PidsLimit"}
    rootless = any("rootless" in str(option) for option in info.get("SecurityOptions") or ())
    limits = frozenset(name for name, key in limit_keys.items() if info.get(key))
    return Engine(program, False, str(info["ServerVersion"]), rootless, limits)


def decode_error(data: bytes) -> str:
    return find_error_line(data.decode("utf-8", "replace").splitlines())


_BOILERPLATE_PREFIXES: Final = ("See '", "Error: failed to start containers: ")
"""Prefixes of the lines that Docker and Podman print after the actual error."""


def find_error_line(lines: Sequence[str]) -> str:
    """Return the last line of an engine's output that describes the error."""
    return next((line for line in reversed(lines) if line.strip() and not line.startswith(_BOILERPLATE_PREFIXES)), "")


_PORT_IN_USE_HINT: Final = (
    "another job or server is using this port. Let the engine choose one (`ports: [80]`, then "
    "`job.services.ID.ports['80']` in steps), or give each job a separate network (see `coterie doctor`)"
)
_HINTS: Final = (
    (r"address already in use|port is already allocated", _PORT_IN_USE_HINT),
    (r"netavark: No such file", f"podman needs iptables for its networks: {format_package_command('iptables')}"),
    (r'unable to execute "nft"', f"podman needs nft for its networks: {format_package_command('nftables')}"),
)


def append_hints(message: str) -> str:
    """Append hints to engine errors that do not suggest a fix."""
    return "; ".join([message, *(hint for pattern, hint in _HINTS if re.search(pattern, message))])


NO_VARIABLES: Final[Mapping[str, str]] = MappingProxyType({})
_LINES_MAX: Final = 100
_CONTAINER_ID: Final = re.compile(r"[0-9a-f]{64}")


class EngineClient:
    """Runs engine commands for one job, with the processes that `get_processes` returns.

    Steps must not be able to modify `directory`.
    """

    def __init__(self, engine: Engine, directory: Path, get_processes: Callable[[], Awaitable[JobProcesses]]) -> None:
        self.engine = engine
        self._directory = directory
        self._get_processes = get_processes
        self._numbers = count(1)
        self.split_policy: SplitPolicy | None = None
        """Keeps secrets whole in the long lines of builds and of containers' logs."""

    def with_engine(self, engine: Engine) -> "EngineClient":
        client = copy(self)
        client.engine = engine
        return client

    def allocate_path(self, kind: str) -> Path:
        """Return an unused path for a file or directory."""
        return self._directory / f"{kind}-{next(self._numbers)}"

    async def run(
        self,
        *arguments: str,
        env: Mapping[str, str] = NO_VARIABLES,
        listener: CommandOutput,
        send_signal: Callable[[signal.Signals], Awaitable[None]] | None = None,
    ) -> Exit:
        """Run a command to completion. `env` holds variables for the engine to pass on to the container.

        Raise CannotStart, SupervisorLost or LimitExceeded.
        """
        processes, argv = await self._get_processes(), (*self.engine.command, *arguments)
        command = JobCommand(argv, {**self.engine.build_environment(), **env}, Path("/"), send_signal)
        if callable(listener):
            listener = OutputListener(listener, split_policy=self.split_policy)
        return await processes.run(command, listener)

    async def run_checked(self, *arguments: str, env: Mapping[str, str] = NO_VARIABLES) -> str:
        """Run a command and return the container ID that it printed, if any. Raise JobStepFailed if it fails."""
        output = deque[str](maxlen=_LINES_MAX)
        try:
            exit_status = await self.run(*arguments, env=env, listener=output.append)
        except (CannotStart, LimitExceeded, SupervisorLost) as error:
            raise JobStepFailed(f"{self.engine}: {error}") from None
        if not exit_status.ok:
            raise JobStepFailed(f"{self.engine}: {append_hints(find_error_line(output)) or exit_status}")
        return next(filter(_CONTAINER_ID.fullmatch, reversed(output)), "")


class MachineSupervisor:
    """Supervises one job's commands to the machine's engine, which are not sandboxed. It starts on first use."""

    def __init__(self, nursery: trio.Nursery, start: Callable[[], AbstractAsyncContextManager[JobProcesses]]) -> None:
        self._nursery = nursery
        self._start = start
        self._processes: JobProcesses | None = None
        self._closed = trio.Event()
        self._start_lock = trio.Lock()

    async def get_processes(self) -> JobProcesses:
        async with self._start_lock:
            processes = self._processes
            if processes is None:
                processes = self._processes = await self._nursery.start(self._run_supervisor)
            return processes

    async def _run_supervisor(self, task_status: trio.TaskStatus[JobProcesses]) -> None:
        """Keep the supervisor alive until `close`.

        This is shielded from cancellation, because cleanup still needs the supervisor.
        """
        async with self._start() as processes:
            task_status.started(processes)
            with trio.CancelScope(shield=True):
                await self._closed.wait()

    def close(self) -> None:
        """Terminate all remaining processes."""
        self._closed.set()
