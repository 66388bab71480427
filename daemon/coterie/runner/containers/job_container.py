"""The container in which the steps of a job run.

Source: actions/runner, ContainerOperationProvider.cs and StepHost.cs.
"""

import os
import shutil
import signal
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final

from coterie.runner.containers.creation import Creation, variable_options
from coterie.runner.containers.engine import EngineClient, EngineFailed
from coterie.runner.containers.spec import ContainerSpec
from coterie.runner.files.exchange import ExchangeFolder
from coterie.runner.steps.step_use import JobStepFailed
from coterie.sandbox.isolation.job_processes import Exit, JobCommand, LimitExceeded
from coterie.sandbox.output_reader import Listener
from coterie.sandbox.workspace import Workspace

GITHUB = "/github"
"""The mount point of the job's root directory: /github/workspace, /github/home, /github/workflow.

It is a single mount of a directory that steps cannot replace with a symlink.
"""


@dataclass(frozen=True, slots=True)
class Places:
    """Pairs of a host directory and its path in the container. The first match wins."""

    pairs: tuple[tuple[str, str], ...]

    def inside(self, text: str) -> str:
        """Translate a host path to a container path. Return other strings unchanged."""
        return _moved(text, self.pairs)

    def outside(self, text: str) -> str:
        """Translate the container path on each line of `text` to a host path."""
        reversed_pairs = tuple((container_path, host_path) for host_path, container_path in self.pairs)
        return "\n".join(_moved(line, reversed_pairs) for line in text.split("\n"))

    def mounts(self) -> list[str]:
        """Return the volume options.

        The root is also mounted at its host path, so that expressions such as `github.workspace` are valid.
        """
        root = self.pairs[-1][0]
        pairs = (*self.pairs, (root, root))
        return [word for host_path, container_path in pairs for word in ("--volume", f"{host_path}:{container_path}")]


def places_of_job(workspace: Workspace, repository: str) -> Places:
    """Return the paths of a job container. As on GitHub, the workspace is named after the repository."""
    name = repository.rpartition("/")[2] or "workspace"
    return Places(
        (
            (str(workspace.source), f"/__w/{name}/{name}"),
            (str(workspace.temp), "/__w/_temp"),
            (str(workspace.actions), "/__w/_actions"),
            (str(workspace.tools), "/__t"),
            (str(workspace.root), GITHUB),
        )
    )


def places_of_action(workspace: Workspace) -> Places:
    """Return the paths of an action container."""
    return Places(((str(workspace.root), GITHUB),))


def _moved(text: str, pairs: tuple[tuple[str, str], ...]) -> str:
    for old, new in pairs:
        if text == old or text.startswith(old + "/"):
            return new + text[len(old) :]
    return text


HOME: Final = "/github/home"
_NODE: Final = "/__e/node"
"""The mount point of the host's `node`, since few images include one."""
_PATH: Final = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
"""Docker's PATH for images that do not set one. `docker inspect` does not report it."""
_PID_CHARS_MAX: Final = 20
_START: Final = 'echo $$ >"$0"; exec "$@"'
"""Records the step's PID, because terminating the engine's client does not terminate the process in the container."""
_SIGNAL: Final = 'kill -s "$0" -- "-$1"'
_WHOLE: Final = 'test -d "$0" && for f in "$0"/*; do test -e "$f" || exit 1; done'
"""Fails if a directory is missing or has symlinks to programs that do not exist in the container."""
_KILL: Final = (
    'for s in /proc/[0-9]*/stat; do read -r l <"$s" || continue; p=${s#/proc/}; set -- "$1" ${l##*) }; '
    'if [ "$5" = "$1" ]; then kill -s KILL "${p%/stat}"; fi; done'
)
"""Kills all processes in a step's session; see proc(5)."""


@dataclass(frozen=True, slots=True)
class JobContainer:
    """A running job container. `variables` is its base environment."""

    client: EngineClient
    exchange: ExchangeFolder
    places: Places
    id: str
    variables: Mapping[str, str]

    async def run(self, command: JobCommand, listener: Callable[[str], None] | Listener) -> Exit:
        """Run a step's command in the container, as `JobProcesses.run` does on the host."""
        pid_file = self.client.new_path("process").name
        self.exchange.make(pid_file)
        to_container = self.places.inside
        env = {name: to_container(value) for name, value in command.env.items()}
        env_options, client_env = variable_options(env, self.client.new_path("env"))
        try:
            return await self.client.run(
                *("exec", "--workdir", to_container(str(command.cwd)), *env_options, self.id),
                *("sh", "-c", _START, to_container(self.exchange.path(pid_file)), *map(to_container, command.argv)),
                env=client_env,
                listener=listener,
                send_signal=partial(self._signal, pid_file),
            )
        except LimitExceeded:
            await self._signal(pid_file, signal.SIGKILL)
            raise
        finally:
            self.exchange.remove(pid_file)

    async def _signal(self, pid_file: str, number: signal.Signals) -> None:
        """Send a signal to a step's process group in the container. SIGKILL goes to the whole session."""
        pid = self.exchange.read(pid_file, _PID_CHARS_MAX).decode("ascii", "replace").strip()
        if not pid.isdecimal():
            return  # the step has not started
        name = number.name.removeprefix("SIG")
        script = ("sh", "-c", _KILL, name, pid) if number == signal.SIGKILL else ("sh", "-c", _SIGNAL, name, pid)
        try:
            await self.client.engine.ask("exec", self.id, *script)
        except EngineFailed:
            return  # the step has already exited

    async def sees(self, directory: str) -> bool:
        """Return whether the programs in a directory that a step added to PATH exist in the container."""
        try:
            await self.client.engine.ask("exec", self.id, "sh", "-c", _WHOLE, self.places.inside(directory))
        except EngineFailed:
            return False
        return True

    async def node(self) -> str:
        """Return a `node` that runs in the container, preferring the host's. Raise JobStepFailed if there is none."""
        for program in (_NODE, "node"):
            try:
                await self.client.engine.ask("exec", self.id, program, "--version")
            except EngineFailed:
                continue
            return program
        raise JobStepFailed(
            "cannot run a JavaScript action: the container's image has no node, and the host's node is missing "
            "or does not run in the container"
        )


async def start_job_container(
    factory: Creation, exchange: ExchangeFolder, paths: Places, network: Sequence[str], spec: ContainerSpec
) -> JobContainer:
    """Start the job container with the job's directories mounted. Raise JobStepFailed on failure."""
    node = _node_here()
    container = await factory.start(
        spec,
        [
            *(
                *network,
                "--workdir",
                paths.inside(str(factory.rules.workspace.source)),
                "--entrypoint",
                "tail",
            ),
            *paths.mounts(),
            *(["--volume", f"{node}:{_NODE}:ro"] if node else []),
        ],
        {"HOME": HOME},
        ["-f", "/dev/null"],
    )
    if not container.is_running:
        await factory.client.run("logs", container.id, listener=factory.write)
        raise JobStepFailed(f"the container for {spec.image} exited immediately; the image must include `tail`")
    return JobContainer(factory.client, exchange, paths, container.id, {"PATH": _PATH, **container.env})


def _node_here() -> str | None:
    program = shutil.which("node")
    return None if program is None else os.path.realpath(program)
