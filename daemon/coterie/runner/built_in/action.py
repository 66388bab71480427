"""The interface between the runner and the actions that it brings along, such as `actions/cache`, and their inputs.

Inputs are read as GitHub's toolkit reads them: actions/toolkit, packages/core/src/core.ts.
"""

import re
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Literal

from coterie.ports.tasks import ArtifactStore
from coterie.runner.files.exchange import ExchangeFolder
from coterie.runner.output.masks import Masker
from coterie.sandbox.isolation.job_processes import JobProcesses
from coterie.sandbox.workspace import Workspace
from coterie_protocols.workflow.model import Json, Submission


def _no_mirror(owner: str, name: str) -> None:
    """Finds no mirror, on a machine without git mirrors."""


@dataclass(slots=True)
class ActionCall:
    """One use of a built-in action. `outputs`, `state`, `env` and `path` are for the action to fill in.

    `inputs` are those that the step gives, evaluated, under lower-case names. `state` passes from `main` to `post`.
    `source` is the submitted tree as a tar file. `variables` is the environment that a script would see here.
    `find_mirror` finds a copy of another repository here. What touches the job's files is done by `processes`, with the
    job's rights: see `built_in/in_job.py`. `runner_dir` has the runner program of other services; `attempt` counts the
    machines that have begun this job.
    """

    inputs: Mapping[str, str]
    variables: Mapping[str, str]
    github: Mapping[str, Json]
    workspace: Workspace
    processes: JobProcesses
    exchange: ExchangeFolder
    masker: Masker
    source: Path | None
    store: ArtifactStore
    submission: Submission
    write: Callable[[str], None]
    warn: Callable[[str], None]
    find_mirror: Callable[[str, str], Path | None] = _no_mirror
    runner_dir: Path | None = None
    attempt: int = 1
    job_status: Literal["success", "failure", "cancelled"] = "success"
    outputs: dict[str, str] = field(default_factory=dict[str, str])
    state: dict[str, str] = field(default_factory=dict[str, str])
    env: dict[str, str] = field(default_factory=dict[str, str])
    path: list[str] = field(default_factory=list[str])


Part = Callable[[ActionCall], Awaitable[None]]
"""Does the work; raises ActionFailed where the step is to fail."""


class ActionFailed(Exception):
    """The action cannot do what it was asked for; the text is the error for the log."""


@dataclass(frozen=True, slots=True)
class BuiltInAction:
    """An action in Python. `post` runs after the last step of the job, if it is there.

    `inputs` are the names that its `action.yml` lists; where they are, a step is warned of those it gives beside them.
    """

    main: Part
    post: Part | None = None
    inputs: tuple[str, ...] = ()


_TRUE, _FALSE = ("true", "True", "TRUE"), ("false", "False", "FALSE")


def text(call: ActionCall, name: str, default: str = "") -> str:
    """An input without blanks around it; the default where it is not given or empty."""
    return call.inputs.get(name, "").strip() or default


def required(call: ActionCall, name: str) -> str:
    """An input that must be there."""
    given = text(call, name)
    if not given:
        raise ActionFailed(f"Input required and not supplied: {name}")
    return given


def flag(call: ActionCall, name: str, default: bool = False) -> bool:
    """A boolean as YAML 1.2 writes it."""
    given = text(call, name)
    if given in _TRUE:
        return True
    if given in _FALSE:
        return False
    if given:
        raise ActionFailed(
            f'Input does not meet YAML 1.2 "Core Schema" specification: {name}. '
            "Support boolean input list: `true | True | TRUE | false | False | FALSE`"
        )
    return default


def loose_flag(call: ActionCall, name: str, default: bool = False) -> bool:
    """A boolean of those actions for which all but `true` means false."""
    given = text(call, name)
    return given.lower() == "true" if given else default


def lines(call: ActionCall, name: str) -> list[str]:
    """The lines of an input, without blanks around them, and without empty ones."""
    stripped = (re.sub(r"^!\s+", "!", line.strip()) for line in text(call, name).split("\n"))
    return [line for line in stripped if line]


def whole_number(call: ActionCall, name: str) -> int | None:
    """The number with which an input begins, None where it is not given."""
    given = text(call, name)
    if not given:
        return None
    found = re.match(r"[+-]?\d+", given)
    if found is None:
        raise ActionFailed(f"Invalid {name}")
    return int(found[0])
