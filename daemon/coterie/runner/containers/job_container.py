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
"""The whole workspace in containers: /github/workspace, /github/home, /github/workflow. It is one mount, of a
folder that steps cannot replace by a link to another one."""


@dataclass(frozen=True, slots=True)
class Places:
    """Pairs of a folder here and its path in the container; the first that fits counts."""

    pairs: tuple[tuple[str, str], ...]

    def inside(self, text: str) -> str:
        """Translates a path of this machine into the container's; other texts stay as they are."""
        return _moved(text, self.pairs)

    def outside(self, text: str) -> str:
        """The other way round, in each line of a text."""
        back = tuple((there, here) for here, there in self.pairs)
        return "\n".join(_moved(line, back) for line in text.split("\n"))

    def mounts(self) -> list[str]:
        """The options that make it so. What an expression such as `github.workspace` tells is also there as it is."""
        own = self.pairs[-1][0]
        pairs = (*self.pairs, (own, own))
        return [word for here, there in pairs for word in ("--volume", f"{here}:{there}")]


def places_of_job(workspace: Workspace, repository: str) -> Places:
    """The folders of a job's container, as on GitHub; there the workspace is named after the repository."""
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
    """The folders of the container of an action."""
    return Places(((str(workspace.root), GITHUB),))


def _moved(text: str, pairs: tuple[tuple[str, str], ...]) -> str:
    for old, new in pairs:
        if text == old or text.startswith(old + "/"):
            return new + text[len(old) :]
    return text


HOME: Final = "/github/home"
_NODE: Final = "/__e/node"
"""The path of this machine's node in the container: few images have one."""
_PATH: Final = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
"""The search path of docker if the image names none; docker does not tell it."""
_PID_CHARS_MAX: Final = 20
_START: Final = 'echo $$ >"$0"; exec "$@"'
"""Leaves the id by which a step can be ended: to end the engine's client does not end what it has started."""
_SIGNAL: Final = 'kill -s "$0" -- "-$1"'
_WHOLE: Final = 'test -d "$0" && for f in "$0"/*; do test -e "$f" || exit 1; done'
"""Finds links to programs that the container lacks."""
_KILL: Final = (
    'for s in /proc/[0-9]*/stat; do read -r l <"$s" || continue; p=${s#/proc/}; set -- "$1" ${l##*) }; '
    'if [ "$5" = "$1" ]; then kill -s KILL "${p%/stat}"; fi; done'
)
"""Ends the whole session of a step; proc(5)."""


@dataclass(frozen=True, slots=True)
class JobContainer:
    """A running container; `variables` are those that it has by itself."""

    client: EngineClient
    exchange: ExchangeFolder
    places: Places
    id: str
    variables: Mapping[str, str]

    async def run(self, command: JobCommand, listener: Callable[[str], None] | Listener) -> Exit:
        """Runs a command of a step there, as `JobProcesses.run` does it on the host."""
        file = self.client.new_path("process").name
        self.exchange.make(file)
        inside = self.places.inside
        env = {name: inside(value) for name, value in command.env.items()}
        given, passed = variable_options(env, self.client.new_path("env"))
        try:
            return await self.client.run(
                *("exec", "--workdir", inside(str(command.cwd)), *given, self.id),
                *("sh", "-c", _START, inside(self.exchange.path(file)), *map(inside, command.argv)),
                env=passed,
                listener=listener,
                send_signal=partial(self._signal, file),
            )
        except LimitExceeded:
            await self._signal(file, signal.SIGKILL)
            raise
        finally:
            self.exchange.remove(file)

    async def _signal(self, file: str, number: signal.Signals) -> None:
        """Sends a signal to a step's process group there; SIGKILL to its whole session."""
        pid = self.exchange.read(file, _PID_CHARS_MAX).decode("ascii", "replace").strip()
        if not pid.isdecimal():
            return  # it has not begun
        name = number.name.removeprefix("SIG")
        script = ("sh", "-c", _KILL, name, pid) if number == signal.SIGKILL else ("sh", "-c", _SIGNAL, name, pid)
        try:
            await self.client.engine.ask("exec", self.id, *script)
        except EngineFailed:
            return  # it has ended meanwhile

    async def sees(self, folder: str) -> bool:
        """Are the programs of a folder there, which a step has put into the search path?"""
        try:
            await self.client.engine.ask("exec", self.id, "sh", "-c", _WHOLE, self.places.inside(folder))
        except EngineFailed:
            return False
        return True

    async def node(self) -> str:
        """A node that runs there: this machine's, else the image's. Raises JobStepFailed."""
        for program in (_NODE, "node"):
            try:
                await self.client.engine.ask("exec", self.id, program, "--version")
            except EngineFailed:
                continue
            return program
        raise JobStepFailed(
            "This action is written in JavaScript: neither the container's image has a node, nor does one of this "
            "machine run in it"
        )


async def start_job_container(
    creation: Creation, exchange: ExchangeFolder, places: Places, network: Sequence[str], spec: ContainerSpec
) -> JobContainer:
    """Starts it with the job's folders, and leaves it running. Raises JobStepFailed."""
    node = _node_here()
    made = await creation.start(
        spec,
        [
            *(
                *network,
                "--workdir",
                places.inside(str(creation.rules.workspace.source)),
                "--entrypoint",
                "tail",
            ),
            *places.mounts(),
            *(["--volume", f"{node}:{_NODE}:ro"] if node else []),
        ],
        {"HOME": HOME},
        ["-f", "/dev/null"],
    )
    if not made.is_running:
        await creation.client.run("logs", made.id, listener=creation.write)
        raise JobStepFailed(f"The container of {spec.image} has ended at once; its image must have `tail`")
    return JobContainer(creation.client, exchange, places, made.id, {"PATH": _PATH, **made.env})


def _node_here() -> str | None:
    program = shutil.which("node")
    return None if program is None else os.path.realpath(program)
