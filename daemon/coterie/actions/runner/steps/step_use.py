"""Data types for a step within a job or composite action, and for the action that it uses."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Literal

from coterie.actions.runner.built_in.action import BuiltInAction
from coterie.actions.runner.steps.conditions import Progress
from coterie_protocols.names import Status
from coterie_protocols.workflow.model import Defaults, Json, Step
from coterie_protocols.workflow.syntax.action_file import ActionFile, Composite, Docker
from coterie_protocols.workflow.syntax.action_reference import ActionReference


@dataclass(frozen=True, slots=True)
class ResolvedAction:
    """The action that `reference` names. `directory` holds its files if it was read from a repository."""

    reference: ActionReference
    definition: ActionFile | BuiltInAction
    directory: Path | None = None

    @property
    def is_composite(self) -> bool:
        return isinstance(self.definition, ActionFile) and isinstance(self.definition.runs, Composite)

    @property
    def is_docker(self) -> bool:
        return isinstance(self.definition, ActionFile) and isinstance(self.definition.runs, Docker)

    @property
    def has_pre(self) -> bool:
        """Whether the action itself has a `pre` stage. The nested steps of a composite action are not considered."""
        runs = self.definition.runs if isinstance(self.definition, ActionFile) else None
        return runs is not None and not isinstance(runs, Composite) and runs.pre is not None

    @property
    def has_post(self) -> bool:
        """Whether the action itself has a `post` stage."""
        if isinstance(self.definition, BuiltInAction):
            return self.definition.post is not None
        runs = self.definition.runs
        return not isinstance(runs, Composite) and runs.post is not None

    def get_condition(self, stage: str) -> str:
        """Return the condition of the action's `pre` or `post` stage."""
        if isinstance(self.definition, BuiltInAction):
            return "success()"  # the post stages of built-in actions only save caches
        runs = self.definition.runs
        if isinstance(runs, Composite):
            return "always()"
        return runs.pre_if if stage == "pre" else runs.post_if


Stage = Literal["pre", "main", "post"]
"""`pre` runs before all steps, `main` at the step's position, and `post` after all steps."""


class JobStepFailed(Exception):
    """A step failed. The message is written to the log unless `already_logged` is true."""

    def __init__(self, message: str, already_logged: bool = False) -> None:
        super().__init__(message)
        self.already_logged = already_logged


class StepStopped(Exception):
    """A step was interrupted because its job was cancelled. This is logged unless `already_logged` is true."""

    def __init__(self, already_logged: bool = False) -> None:
        super().__init__()
        self.already_logged = already_logged


@dataclass(slots=True)
class StepEffects:
    """The changes that a step makes for later steps and for its own `post` stage."""

    outputs: dict[str, str] = field(default_factory=dict[str, str])
    env: dict[str, str] = field(default_factory=dict[str, str])
    path: list[str] = field(default_factory=list[str])
    state: dict[str, str] = field(default_factory=dict[str, str])


@dataclass(slots=True)
class StepScope:
    """The values shared by the steps of a job, or by the steps of one invocation of a composite action.

    `caller_env` is the `env` of the enclosing steps, which overrides the job's `env` inside an action. `status` is the
    composite action's status, or None for top-level steps, which use the job's status. `is_broken` is set when an `if`
    cannot be evaluated. `path` holds the IDs of the enclosing steps.
    """

    github: Mapping[str, Json]
    inputs: Mapping[str, Json] = field(default_factory=dict[str, Json])
    steps: dict[str, Json] = field(default_factory=dict[str, Json])
    caller_env: Mapping[str, str] = field(default_factory=dict[str, str])
    defaults: Defaults = field(default_factory=Defaults)
    status: Progress | None = None
    reason: str = ""
    is_broken: bool = False
    path: tuple[str, ...] = ()


@dataclass(slots=True)
class StepInstance:
    """The state of one step across the `pre`, `main` and `post` stages of its action.

    `state` is passed between the stages. A composite action has `inner` steps and, once started, a scope for them.
    `missing` explains why the action is unavailable, which matters only if the step runs. `skip_reason` is set if this
    machine's settings leave the action out. `image` is the image of a Docker action, once it has been pulled or built.
    `post_due` is set when the action starts, because an action that never started needs no cleanup.

    For a background step, `publish_results` makes its results visible to other steps, `conclusion` is its status, and
    `title` is its evaluated title.
    """

    step: Step
    action: ResolvedAction | None = None
    missing: str = ""
    skip_reason: str = ""
    inner: "tuple[StepInstance, ...]" = ()
    inner_scope: StepScope | None = None
    state: dict[str, str] = field(default_factory=dict[str, str])
    post_due: bool = False
    image: str = ""
    publish_results: Callable[[], None] | None = None
    conclusion: Status = "skipped"
    title: str = ""

    @property
    def is_docker(self) -> bool:
        """Whether the action or a nested action is known to run in a container."""
        return (self.action is not None and self.action.is_docker) or any(use.is_docker for use in self.inner)

    @property
    def has_pre(self) -> bool:
        """Whether the action or a nested action has a `pre` stage."""
        return self.action is not None and (self.action.has_pre or any(use.has_pre for use in self.inner))

    @property
    def has_post(self) -> bool:
        """Whether the action has started and has a `post` stage, either itself or in a nested action."""
        if self.action is None or not self.post_due:
            return False
        return self.action.has_post or any(use.has_post for use in self.inner)
