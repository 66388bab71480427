"""The context in which one stage of a step executes: template evaluation, environment and output."""

from collections.abc import Callable, Iterable, Mapping
from typing import Final, Protocol, TypeVar, cast

from coterie.actions.runner.built_in.action import ActionCall
from coterie.actions.runner.jobs.contexts import build_job_context, build_step_variables
from coterie.actions.runner.jobs.job_state import JobRuntimeState
from coterie.actions.runner.output.step_records import StepOutput
from coterie.actions.runner.steps.step_use import Stage, StepEffects, StepInstance, StepScope
from coterie.sandbox.output_reader import TimeSlicer
from coterie_protocols.workflow.expressions import (
    CaseSensitive,
    ExpressionError,
    Function,
    evaluate_template,
    evaluate_templates,
    interpolate,
)
from coterie_protocols.workflow.model import Json, Step

T = TypeVar("T")
_UNTITLED = "run"

UNINTERRUPTED_HEADER_LINES: Final = 500
"""Concurrent steps cannot write into this many lines of a header, where readers would miss their output."""


class StepDebugger(Protocol):
    """The hooks through which a job pauses. `debug.job_debugger.JobDebugger` implements and documents them."""

    def enter_step(self, step: "StepContext") -> bool: ...
    async def pause(self, step: "StepContext", failure: str | None) -> str: ...
    async def record_checkout(self, call: ActionCall, directory: str) -> None: ...


class StepContext:
    """The context of one stage of a step.

    `step_env` is the `env` of the step itself, and `github` is the step's private copy of the `github` context.
    """

    def __init__(
        self,
        job: JobRuntimeState,
        scope: StepScope,
        use: StepInstance,
        stage: Stage,
        debugger: StepDebugger | None = None,
    ) -> None:
        self.job = job
        self.debugger = debugger
        self.scope = scope
        self.use = use
        self.stage: Stage = stage
        self.title = ""
        self.has_started = False
        self.effects = StepEffects()
        self.top_level_id = scope.path[0] if scope.path else use.step.id
        self.output = StepOutput(self.write, job.masker.mask)
        self.step_env: dict[str, str] = {}
        self.github: dict[str, Json] = {**scope.github, "api_url": job.api_url}
        if not scope.path:
            self.github["action"] = use.step.id
        else:
            self.github["action_status"] = scope.status
        self.env = CaseSensitive({**job.env, **scope.caller_env})
        self.contexts: dict[str, Json] = {
            **job.contexts,
            "env": self.env,
            "github": self.github,
            "inputs": cast(Json, scope.inputs),
            "job": {**build_job_context(job.config, job.progress), **job.resources.containers.build_context()},
            "steps": scope.steps,
        }

    def write(self, line: str) -> None:
        """Write a line of this step to the job's log. Unlike `output`, it is not searched for a failure's cause."""
        self.job.write_for_step(self.top_level_id, line)

    def set_env(self, templates: Mapping[str, str]) -> None:
        """Evaluate the step's `env` and overlay it on the inherited environment.

        Entries of the step's `env` cannot refer to each other.
        """
        self.step_env = self.render_all(templates)
        self.env.update(self.step_env)
        self.job.config.trace.record_env(self.env)

    def build_functions(self) -> dict[str, Function]:
        """Return the expression functions.

        The status functions refer to the enclosing composite action in the `main` stage, and otherwise to the job.
        """
        return self.job.build_functions(self.scope.status if self.stage == "main" else None)

    def render(self, template: str | None) -> str:
        """Evaluate a template to a string; None yields "". Raise ExpressionError on failure."""
        return interpolate(template, self.contexts, self.build_functions()) if template else ""

    def render_all(self, templates: Mapping[str, str]) -> dict[str, str]:
        """Evaluate a mapping of templates."""
        return evaluate_templates(templates, self.contexts, self.build_functions()) if templates else {}

    def evaluate_expression(self, source: str) -> Json:
        """Evaluate an expression. Raise ExpressionError on failure."""
        return evaluate_template("${{ " + source + " }}", self.contexts, self.build_functions())

    def evaluate_value(self, template: str) -> Json:
        """Evaluate a template, preserving the type if it is a single expression. Raise ExpressionError on failure."""
        return evaluate_template(template, self.contexts, self.build_functions())

    async def evaluate_with_hashes(self, read: Callable[[], T]) -> T:
        """Call `read` with `hashFiles` available to its expressions."""
        return await self.job.hashes.evaluate(read)

    def build_variables(self) -> dict[str, str]:
        """Return the environment of the step's process."""
        return self.job.build_variables(self._stringify_env(), build_step_variables(self.github))

    def build_host_variables(self) -> dict[str, str]:
        """Return the environment of a process that runs on the host, even if the job has a container."""
        return self.job.build_host_variables(self._stringify_env(), build_step_variables(self.github))

    def build_container_variables(self) -> dict[str, str]:
        """Return the variables for an action's container, without any host variables."""
        return self.job.build_container_variables(self._stringify_env(), build_step_variables(self.github))

    def _stringify_env(self) -> dict[str, str]:
        return {name: str(value) for name, value in self.env.items()}

    async def log_start(self, lines: Iterable[str] = ()) -> None:
        """Write the step's log group, containing `lines` that describe what is about to run."""
        self.has_started = True
        yielder = TimeSlicer()
        for number, line in enumerate((f"##[group]{self.title}", *lines, "##[endgroup]")):
            self.write(line)
            if number >= UNINTERRUPTED_HEADER_LINES:
                await yielder.yield_if_due()


def format_section(title: str, values: Mapping[str, object]) -> list[str]:
    """Return the log lines for a titled list of names and values, omitting empty values."""
    shown = [f"  {name}: {value}" for name, value in values.items() if value != ""]
    return [f"{title}:", *shown] if shown else []


def format_raw_title(use: StepInstance, stage: Stage) -> str:
    """Return a step's unevaluated title: its name, or `Run ` and the first line of its command.

    Source: actions/runner, src/Runner.Worker/ActionRunner.cs (GenerateDisplayName).
    """
    return _format_title(stage, *_split_title(use.step))


def evaluate_title(step: StepContext) -> str:
    """Return the title with its expressions evaluated, or the raw title if they cannot be evaluated yet."""
    prefix, template = _split_title(step.use.step)
    try:
        return _format_title(step.stage, prefix, step.render(template))
    except ExpressionError:
        return _format_title(step.stage, prefix, template)


def _split_title(step: Step) -> tuple[str, str]:
    """Return the fixed prefix of a title and the template for the remainder."""
    if step.name:
        return "", step.name
    if step.wait is not None:
        if any(id_.startswith("__") for id_ in step.wait):  # only a `parallel` block waits for generated IDs
            return "Wait for ", "parallel steps"
        return "Wait for ", ", ".join(step.wait) or "all background steps"
    if step.cancel is not None:
        return "Cancel ", step.cancel
    return "Run ", step.run if step.run is not None else step.uses or ""


def _format_title(stage: Stage, prefix: str, text: str) -> str:
    line = next(iter(text.strip().splitlines()), "")
    title = prefix + line if line else _UNTITLED
    return title if stage == "main" else f"{stage.capitalize()} {title}"
