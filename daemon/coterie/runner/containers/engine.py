"""The container engine of this machine, spoken to by its command line: podman or docker.

`Engine.ask` is for questions. A job has an `EngineClient`: what that starts can be ended, and its words go to the log.
"""

import json
import os
import re
import shutil
import signal
import subprocess
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from pathlib import Path
from types import MappingProxyType
from typing import Any, Final, Literal

import trio

from coterie.runner.steps.step_use import JobStepFailed
from coterie.sandbox.isolation.job_processes import CannotStart, Exit, JobCommand, JobProcesses, SupervisorLost
from coterie.sandbox.output_reader import Listener

Choice = Literal["auto", "podman", "docker", "none"]
"""The setting `container_engine`."""
PROBE_S_MAX: Final = 10.0
ASK_S_MAX: Final = 60.0
_ORDER: Final = ("podman", "docker")
"""Podman first: where it runs without root, what breaks out of a container is nobody but the daemon's user."""


class EngineFailed(Exception):
    """The engine could not do it; the text is the last line that it said."""


class NoEngine(Exception):
    """There is no engine here that can be used; the text says why."""


@dataclass(frozen=True, slots=True)
class Engine:
    """An engine that answers. `limits` are those that it can hold containers to: memory, cpu, pids."""

    program: str
    is_podman: bool
    version: str
    is_rootless: bool
    limits: frozenset[str]

    def __str__(self) -> str:
        rootless = ", rootless" if self.is_rootless else ""
        return f"{'podman' if self.is_podman else 'docker'} {self.version}{rootless}"

    async def ask(self, *arguments: str, timeout_s: float = ASK_S_MAX) -> str:
        """Runs a command that leaves nothing running, and returns its output. Raises EngineFailed."""
        try:
            with trio.fail_after(timeout_s):
                done = await trio.run_process(
                    [self.program, *arguments], capture_stdout=True, capture_stderr=True, check=False, cwd="/"
                )
        except trio.TooSlowError:
            raise EngineFailed(f"{arguments[0]} took more than {timeout_s:g} s") from None
        except OSError as error:
            raise EngineFailed(f"{self.program}: {error.strerror}") from None
        if done.returncode:
            raise EngineFailed(_last_line(done.stderr) or f"exit code {done.returncode}")
        return done.stdout.decode("utf-8", "replace")


def find_engine(choice: Choice) -> Engine:
    """The engine that the setting names, or the first that answers. Blocks up to PROBE_S_MAX a program.

    Raises NoEngine.
    """
    if choice == "none":
        raise NoEngine("container_engine is none")
    refused: list[str] = []
    for name in _ORDER if choice == "auto" else (choice,):
        program = shutil.which(name)
        if program is None:
            refused.append(f"{name} is not installed")
            continue
        try:
            return _probed(program)
        except NoEngine as error:
            refused.append(f"{name} does not answer: {error}")
    raise NoEngine("; ".join(refused))


def _probed(program: str) -> Engine:
    command = (program, "info", "--format", "{{json .}}")
    try:
        done = subprocess.run(
            command, stdin=subprocess.DEVNULL, capture_output=True, timeout=PROBE_S_MAX, check=False, cwd="/"
        )
        told: dict[str, Any] = json.loads(done.stdout) if done.stdout.strip() else {}
    except subprocess.TimeoutExpired:
        raise NoEngine(f"it took more than {PROBE_S_MAX:g} s") from None
    except (OSError, ValueError) as error:
        raise NoEngine(str(error)) from None
    if "host" in told:  # also of a `docker` that is podman under that name
        host, version = told["host"], str(told["version"]["Version"])
        limits = frozenset(host.get("cgroupControllers") or ())
        return Engine(program, True, version, bool(host["security"]["rootless"]), limits & {"memory", "cpu", "pids"})
    if done.returncode or not told.get("ServerVersion"):
        problems = told.get("ServerErrors") or [_last_line(done.stderr) or f"exit code {done.returncode}"]
        raise NoEngine(str(problems[0]))
    known = {"memory": "MemoryLimit", "cpu": "CpuCfsQuota", "pids": "PidsLimit"}
    rootless = any("rootless" in str(option) for option in told.get("SecurityOptions") or ())
    limits = frozenset(name for name, key in known.items() if told.get(key))
    return Engine(program, False, str(told["ServerVersion"]), rootless, limits)


def _last_line(data: bytes) -> str:
    return last_word(data.decode("utf-8", "replace").splitlines())


_NO_REASONS: Final = ("See '", "Error: failed to start containers: ")
"""The beginnings of lines that docker and podman add to the reason of a failure."""


def last_word(lines: Sequence[str]) -> str:
    """The reason of a failure, of all that an engine said: the last line that tells it."""
    return next((line for line in reversed(lines) if line.strip() and not line.startswith(_NO_REASONS)), "")


_TAKEN: Final = (
    "another job or a server has this port. Let the engine choose one (`ports: [80]`, and in the steps "
    "`job.services.ID.ports['80']`), or let each job have a network of its own (`job_network: own`)"
)
_ADVICE: Final = (
    (r"address already in use|port is already allocated", _TAKEN),
    (r"netavark: No such file", "podman needs iptables for its networks: apt install iptables"),
    (r'unable to execute "nft"', "podman needs nft for its networks: apt install nftables"),
)


def with_advice(said: str) -> str:
    """Adds advice to the words of an engine, where it does not say itself what to do."""
    return "; ".join([said, *(advice for sign, advice in _ADVICE if re.search(sign, said))])


NO_VARIABLES: Final[Mapping[str, str]] = MappingProxyType({})
Say = Callable[[str], None]


class EngineClient:
    """`folder` is out of the steps' reach. Processes are supervised as those of steps, but not confined."""

    def __init__(
        self,
        engine: Engine,
        folder: Path,
        nursery: trio.Nursery,
        start: Callable[[], AbstractAsyncContextManager[JobProcesses]],
    ) -> None:
        self.engine = engine
        self._folder = folder
        self._nursery = nursery
        self._start = start
        self._processes: JobProcesses | None = None
        self._over = trio.Event()
        self._starting = trio.Lock()
        self._count = 0

    def new_path(self, kind: str) -> Path:
        """A path of its own for a file or a folder."""
        self._count += 1
        return self._folder / f"{kind}-{self._count}"

    async def run(
        self,
        *arguments: str,
        env: Mapping[str, str] = NO_VARIABLES,
        listener: Say | Listener,
        send_signal: Callable[[signal.Signals], Awaitable[None]] | None = None,
    ) -> Exit:
        """Runs a command to its end; `env` is for the engine to pass on. Raises CannotStart, SupervisorLost, and
        LimitExceeded."""
        processes = await self._ready()
        command = JobCommand((self.engine.program, *arguments), {**os.environ, **env}, Path("/"), send_signal)
        return await processes.run(command, listener)

    async def do(self, *arguments: str, env: Mapping[str, str] = NO_VARIABLES) -> None:
        """Gives a command that has to succeed, and prints nothing of use. Raises JobStepFailed."""
        said = list[str]()
        try:
            ended = await self.run(*arguments, env=env, listener=said.append)
        except (CannotStart, SupervisorLost) as error:
            raise JobStepFailed(f"{self.engine}: {error}") from None
        if not ended.ok:
            raise JobStepFailed(f"{self.engine}: {with_advice(last_word(said)) or ended}")

    async def _ready(self) -> JobProcesses:
        async with self._starting:
            processes = self._processes
            if processes is None:
                processes = self._processes = await self._nursery.start(self._hold)
            return processes

    async def _hold(self, task_status: trio.TaskStatus[JobProcesses]) -> None:
        """Keeps the supervisor until the client is closed, whoever is cancelled before: that is when it has work."""
        async with self._start() as processes:
            task_status.started(processes)
            with trio.CancelScope(shield=True):
                await self._over.wait()

    def close(self) -> None:
        """Ends what still runs."""
        self._over.set()
