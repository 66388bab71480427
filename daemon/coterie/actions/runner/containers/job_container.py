"""The container in which the steps of a job run.

Source: actions/runner, ContainerOperationProvider.cs and StepHost.cs.
"""

import os
import shutil
import signal
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final

import trio

from coterie.actions.runner.built_in.container_runtime import prepare_runtime
from coterie.actions.runner.containers.engine import EngineClient, EngineFailed
from coterie.actions.runner.containers.factory import ContainerFactory, build_env_options
from coterie.actions.runner.containers.spec import ContainerSpec
from coterie.actions.runner.files.exchange import ExchangeDirectory
from coterie.actions.runner.steps.step_use import JobStepFailed
from coterie.sandbox.isolation.job_processes import (
    CommandOutput,
    Exit,
    JobCommand,
    LimitExceeded,
    StandardStreams,
)
from coterie.sandbox.workspace import Workspace, translate_path

GITHUB_DIR = "/github"
"""The mount point of the job's root directory: /github/workspace, /github/home, /github/workflow.

It is a single mount of a directory that steps cannot replace with a symlink.
"""


@dataclass(frozen=True, slots=True)
class PathMapping:
    """Pairs of a host directory and its path in the container. The first match wins."""

    pairs: tuple[tuple[str, str], ...]

    def to_container(self, text: str) -> str:
        """Translate a host path to a container path. Return other strings unchanged."""
        return translate_path(text, self.pairs)

    def to_host(self, text: str) -> str:
        """Translate the container path on each line of `text` to a host path."""
        reversed_pairs = tuple((container_path, host_path) for host_path, container_path in self.pairs)
        return "\n".join(translate_path(line, reversed_pairs) for line in text.split("\n"))

    def build_mount_options(self) -> list[str]:
        """Return the volume options.

        The root is also mounted at its host path, so that expressions such as `github.workspace` are valid.
        """
        root = self.pairs[-1][0]
        pairs = (*self.pairs, (root, root))
        return [word for host_path, container_path in pairs for word in ("--volume", f"{host_path}:{container_path}")]


def map_job_paths(workspace: Workspace, repository: str) -> PathMapping:
    """Return the paths of a job container. As on GitHub, the workspace is named after the repository."""
    name = repository.rpartition("/")[2] or "workspace"
    return PathMapping(
        (
            (str(workspace.source), f"/__w/{name}/{name}"),
            (str(workspace.temp), "/__w/_temp"),
            (str(workspace.actions), "/__w/_actions"),
            (str(workspace.tools), "/__t"),
            (str(workspace.root), GITHUB_DIR),
        )
    )


def map_action_paths(workspace: Workspace) -> PathMapping:
    """Return the paths of an action container."""
    return PathMapping(((str(workspace.root), GITHUB_DIR),))


def to_action_container(workspace: Workspace, text: str) -> str:
    """Translate a step's path to the path in an action container. Return other strings unchanged."""
    pairs = ((str(workspace.source), f"{GITHUB_DIR}/workspace"), *map_action_paths(workspace).pairs)
    return translate_path(workspace.to_host(text), pairs)


HOME: Final = "/github/home"
_NODE_PATH: Final = "/__e/node"
"""The mount point of the host's `node`, since few images include one."""
_DEFAULT_PATH: Final = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
"""Docker's PATH for images that do not set one. `docker inspect` does not report it."""
_PID_CHARS_MAX: Final = 20
_START_SCRIPT: Final = (
    'echo $$ >"$0"; kill -0 -$$ 2>/dev/null || ! command -v setsid >/dev/null || exec setsid "$@"; exec "$@"'
)
"""Records the step's PID, because terminating the engine's client does not terminate the process in the container.

runc starts the step in a new session, but crun does not.
"""
_SIGNAL_SCRIPT: Final = 'kill "-$0" "-$1" || kill "-$0" "$1"'
_KILL_SCRIPT: Final = (
    'for s in /proc/[0-9]*/stat; do read -r l <"$s" || continue; p=${s#/proc/}; set -- "$1" ${l##*) }; '
    'if [ "$5" = "$1" ]; then kill -s KILL "${p%/stat}"; fi; done; kill -s KILL "$1"'
)
"""Kills all processes in a step's session; see proc(5)."""


@dataclass(frozen=True, slots=True)
class JobContainer:
    """A running job container. `variables` is its base environment."""

    client: EngineClient
    exchange: ExchangeDirectory
    paths: PathMapping
    id: str
    variables: Mapping[str, str]

    async def run(self, command: JobCommand, listener: CommandOutput) -> Exit:
        """Run a step's command in the container, as `JobProcesses.run` does on the host."""
        pid_file = self.client.allocate_path("process").name
        self.exchange.create(pid_file)
        to_container = self.paths.to_container
        env = {name: to_container(value) for name, value in command.env.items()}
        env_options, client_env = build_env_options(env, self.client.allocate_path("env"))
        try:
            return await self.client.run(
                *(
                    "exec",
                    *_build_stream_options(listener),
                    "--workdir",
                    to_container(str(command.cwd)),
                    *env_options,
                    self.id,
                ),
                *(
                    "sh",
                    "-c",
                    _START_SCRIPT,
                    to_container(self.exchange.get_path(pid_file)),
                    *map(to_container, command.argv),
                ),
                env=client_env,
                listener=listener,
                send_signal=partial(self._send_signal, pid_file),
            )
        except LimitExceeded:
            await self._send_signal(pid_file, signal.SIGKILL)
            raise
        finally:
            self.exchange.remove(pid_file)

    async def _send_signal(self, pid_file: str, number: signal.Signals) -> None:
        """Send a signal to a step's process group in the container. SIGKILL goes to the whole session."""
        pid = self.exchange.read(pid_file, _PID_CHARS_MAX).decode("ascii", "replace").strip()
        if not pid.isdecimal():
            return  # the step has not started
        name = number.name.removeprefix("SIG")
        script = (
            ("sh", "-c", _KILL_SCRIPT, name, pid)
            if number == signal.SIGKILL
            else ("sh", "-c", _SIGNAL_SCRIPT, name, pid)
        )
        try:
            await self.client.engine.query("exec", self.id, *script)
        except EngineFailed:
            return  # the step has already exited

    async def find_node(self) -> str:
        """Return a Node.js that runs in the container, preferably the host's. Raise JobStepFailed if there is none."""
        for program in (_NODE_PATH, "node"):
            try:
                await self.client.engine.query("exec", self.id, program, "--version")
            except EngineFailed:
                continue
            return program
        raise JobStepFailed(
            "cannot run a JavaScript action: the container's image has no node, and the host's node is missing "
            "or does not run in the container"
        )


def _build_stream_options(output: CommandOutput) -> tuple[str, ...]:
    if not isinstance(output, StandardStreams):
        return ()
    # By default, the engine's client would intercept Ctrl-P.
    return ("--interactive", "--detach-keys=", *(("--tty",) if output.is_terminal else ()))


async def start_job_container(
    factory: ContainerFactory,
    exchange: ExchangeDirectory,
    paths: PathMapping,
    options: Sequence[str],
    spec: ContainerSpec,
    defaults: Mapping[str, str],
) -> JobContainer:
    """Start the job container with the job's directories mounted. Raise JobStepFailed on failure.

    `defaults` are the variables that steps get unless the image or the workflow sets them.
    """
    node = _find_host_node()
    runtime = await trio.to_thread.run_sync(prepare_runtime, factory.client.allocate_path("runtime"))
    container = await factory.start(
        spec,
        [
            *(
                *options,
                "--workdir",
                paths.to_container(str(factory.rules.workspace.source)),
                "--entrypoint",
                "tail",
            ),
            *paths.build_mount_options(),
            *(["--volume", f"{node}:{_NODE_PATH}:ro"] if node else []),
            *(word for volume in runtime for word in ("--volume", volume)),
        ],
        {"HOME": HOME},
        ["-f", "/dev/null"],
    )
    if not container.is_running:
        await factory.client.run("logs", container.id, listener=factory.write)
        raise JobStepFailed(f"the container for {spec.image} exited immediately; the image must include `tail`")
    variables = {**defaults, "PATH": _DEFAULT_PATH, **container.env}
    return JobContainer(factory.client, exchange, paths, container.id, variables)


def _find_host_node() -> str | None:
    program = shutil.which("node")
    return None if program is None else os.path.realpath(program)
