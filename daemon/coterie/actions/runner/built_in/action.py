"""The interface between the runner and built-in actions such as `actions/cache`, and helpers that parse inputs.

Inputs are parsed as in GitHub's toolkit: actions/toolkit, packages/core/src/core.ts.
"""

import re
import shutil
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Literal, Protocol

import trio

from coterie.actions.runner.files.exchange import ExchangeDirectory
from coterie.actions.runner.jobs.job_trace import JobTrace
from coterie.actions.runner.output.masks import Masker
from coterie.actions.runner.spares import JobSpares
from coterie.actions.runner.steps.environment_files import PATH_BYTES_MAX
from coterie.node.ports.tasks import ArtifactStore
from coterie.sandbox.image_programs import find_image_program
from coterie.sandbox.isolation.job_processes import CommandOutput, Exit, JobCommand, JobProcesses
from coterie.sandbox.workspace import Workspace
from coterie_protocols.workflow.model import Json, Step, Submission


class ContainerPaths(Protocol):
    def to_container(self, text: str) -> str: ...
    def to_host(self, text: str) -> str: ...


class ActionContainer(Protocol):
    """What actions need of a job container. `containers.job_container.JobContainer` implements and documents it."""

    @property
    def paths(self) -> ContainerPaths: ...
    @property
    def variables(self) -> Mapping[str, str]: ...
    async def run(self, command: JobCommand, listener: CommandOutput) -> Exit: ...


def _find_no_mirror(owner: str, name: str) -> None:
    """Return None. The default for machines without Git mirrors."""


@dataclass(slots=True)
class ActionCall:
    """One invocation of a built-in action. The action fills in `outputs`, `state`, `env` and `path`.

    `inputs` holds the step's evaluated inputs, with lower-case names. `state` is passed from `main` to `post`. `source`
    is the tar file of the submitted tree. `variables` is the environment that a script step would have. `find_mirror`
    locates the local mirror of another repository. All access to the job's files goes through `processes`, with the
    job's privileges: see `built_in/helper_process.py`. `runner_dir` contains the forge's runner program. `attempt` is
    the number of machines that have started this job.
    """

    inputs: Mapping[str, str]
    variables: Mapping[str, str]
    github: Mapping[str, Json]
    workspace: Workspace
    processes: JobProcesses
    exchange: ExchangeDirectory
    masker: Masker
    source: Path | None
    store: ArtifactStore
    submission: Submission
    write: Callable[[str], None]
    warn: Callable[[str], None]
    find_mirror: Callable[[str, str], Path | None] = _find_no_mirror
    withholds_mirrors: bool = False
    runner_dir: Path | None = None
    attempt: int = 1
    spares: JobSpares | None = None
    on_checkout: "Callable[[ActionCall, str], Awaitable[None]] | None" = None
    """Called with the directory in which the run's source tree has been checked out."""
    container: ActionContainer | None = None
    """The job container, if the action runs in it. `inputs`, `variables` and the results then have its paths."""
    host_variables: Mapping[str, str] = field(default_factory=dict[str, str])
    """The value that `variables` has outside the container."""
    job_status: Literal["success", "failure", "cancelled"] = "success"
    job_steps: tuple[Step, ...] = ()
    trace: JobTrace = field(default_factory=JobTrace)
    outputs: dict[str, str] = field(default_factory=dict[str, str])
    state: dict[str, str] = field(default_factory=dict[str, str])
    env: dict[str, str] = field(default_factory=dict[str, str])
    path: list[str] = field(default_factory=list[str])

    @property
    def source_dir(self) -> Path:
        """GITHUB_WORKSPACE as the action sees it."""
        return self.to_action(self.workspace.source)

    @property
    def action_ref(self) -> str:
        return str(self.github.get("action_ref") or "")

    @property
    def major_version(self) -> int | None:
        """The version of the action that the workflow names, or None for a commit or a branch."""
        return int(match[1]) if (match := re.match(r"v(\d{1,4})(?:[.-]|$)", self.action_ref)) else None

    def to_action(self, path: Path) -> Path:
        """Return the path at which the action sees a host path."""
        return Path(self.container.paths.to_container(str(path))) if self.container else self.workspace.to_job(path)

    def leave_container(self, text: str) -> str:
        """Translate the path or pattern on each line to what processes outside the job container see."""
        return translate_lines(text, self.container.paths.to_host) if self.container else text

    def on_host(self) -> "ActionCall":
        """Return a call whose helpers run outside the job container."""
        return replace(self, container=None, variables=self.host_variables) if self.container else self


def translate_lines(text: str, translate: Callable[[str], str]) -> str:
    """Translate the path on each line of an input, where it can be indented or negated."""
    return re.sub(r"(?m)^([ \t!]*)(/.*)", lambda match: match[1] + translate(match[2]), text)


StageHandler = Callable[[ActionCall], Awaitable[None]]
"""Executes one stage of an action. Raises ActionFailed to fail the step."""


class ActionFailed(Exception):
    """A built-in action failed. The message is written to the job's log."""


@dataclass(frozen=True, slots=True)
class BuiltInAction:
    """An action implemented in Python. The optional `post` handler runs after the job's last step.

    Each input in the real action's `action.yml` is in one of three groups. `inputs` are implemented. `unsupported` ones
    cause a warning, and `unneeded` ones, which cannot change the result, a line in the log. Both map to the reason.
    If the job has a container, the helpers of an action that `enters_container` run in it, as the real action does.
    """

    main: StageHandler
    post: StageHandler | None = None
    inputs: tuple[str, ...] = ()
    unsupported: Mapping[str, str] = field(default_factory=dict[str, str])
    unneeded: Mapping[str, str] = field(default_factory=dict[str, str])
    enters_container: bool = False
    settled: tuple[str, ...] = ()
    """The inputs that `post` does not need once `main` has saved its state. Their `hashFiles` would search again, now
    also in the installed dependencies."""


_TRUE, _FALSE = ("true", "True", "TRUE"), ("false", "False", "FALSE")


async def search_job_path(name: str, variables: Mapping[str, str], workspace: Workspace) -> str | None:
    """Find a program on a step's PATH, which may have millions of entries or an unresponsive file system."""
    search_path = variables.get("PATH", "")[:PATH_BYTES_MAX]
    if root := workspace.image_root:
        return await trio.to_thread.run_sync(find_image_program, root, name, search_path, abandon_on_cancel=True)
    return await trio.to_thread.run_sync(lambda: shutil.which(name, path=search_path), abandon_on_cancel=True)


def get_input(call: ActionCall, name: str, default: str = "") -> str:
    """Return an input without surrounding whitespace, or `default` if it is missing or empty."""
    return call.inputs.get(name, "").strip() or default


def get_required_input(call: ActionCall, name: str) -> str:
    """Return an input. Raise ActionFailed if it is missing or empty."""
    value = get_input(call, name)
    if not value:
        raise ActionFailed(f"Input required and not supplied: {name}")
    return value


def get_boolean_input(call: ActionCall, name: str, default: bool = False) -> bool:
    """Parse an input as a YAML 1.2 boolean."""
    value = get_input(call, name)
    if value in _TRUE:
        return True
    if value in _FALSE:
        return False
    if value:
        raise ActionFailed(
            f'Input does not meet YAML 1.2 "Core Schema" specification: {name}. '
            "Support boolean input list: `true | True | TRUE | false | False | FALSE`"
        )
    return default


def get_lenient_boolean_input(call: ActionCall, name: str, default: bool = False) -> bool:
    """Parse a boolean input, treating every value except `true` as false, as some actions do."""
    value = get_input(call, name)
    return value.lower() == "true" if value else default


def get_multiline_input(call: ActionCall, name: str) -> list[str]:
    """Return the non-empty lines of an input, without surrounding whitespace."""
    stripped = (re.sub(r"^!\s+", "!", line.strip()) for line in get_input(call, name).split("\n"))
    return [line for line in stripped if line]


def get_integer_input(call: ActionCall, name: str) -> int | None:
    """Parse the integer at the start of an input. Return None if the input is missing."""
    value = get_input(call, name)
    if not value:
        return None
    match = re.match(r"[+-]?\d+", value)
    if match is None:
        raise ActionFailed(f"Invalid {name}")
    return int(match[0])
