"""All that one stage of a step needs to be carried out: the values of its templates, and a place for its output."""

from collections.abc import Callable, Iterable, Mapping
from typing import TypeVar, cast

from coterie.runner.jobs.contexts import job_context, step_variables
from coterie.runner.jobs.job_state import JobState
from coterie.runner.output.step_records import StepOutput
from coterie.runner.steps.step_use import Stage, StepEffects, StepScope, StepUse
from coterie.sandbox.output_reader import Turns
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


class StepContext:
    """`own_env` is the `env` of the step itself, `github` that context as this step alone sees it."""

    def __init__(self, job: JobState, scope: StepScope, use: StepUse, stage: Stage) -> None:
        self.job = job
        self.scope = scope
        self.use = use
        self.stage: Stage = stage
        self.title = ""
        self.is_begun = False
        self.effects = StepEffects()
        self.output = StepOutput(job.write)
        self.own_env: dict[str, str] = {}
        self.github = dict(scope.github)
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
            "job": {**job_context(job.setting, job.progress), **job.tools.containers.context()},
            "steps": scope.steps,
        }

    def set_env(self, templates: Mapping[str, str]) -> None:
        """Puts the step's own `env` over what is there; its entries cannot refer to each other."""
        self.own_env = self.texts(templates)
        self.env.update(self.own_env)

    def functions(self) -> dict[str, Function]:
        """success(), failure() and so on: among a composite action's steps they look at it, before and after all steps
        at the job."""
        return self.job.functions(self.scope.status if self.stage == "main" else None)

    def text(self, template: str | None) -> str:
        """A template with its expressions evaluated; empty for None. Raises ExpressionError."""
        return interpolate(template, self.contexts, self.functions()) if template else ""

    def texts(self, templates: Mapping[str, str]) -> dict[str, str]:
        """Evaluates a map of templates."""
        return evaluate_templates(templates, self.contexts, self.functions()) if templates else {}

    def value(self, source: str) -> Json:
        """The value of an expression. Raises ExpressionError."""
        return evaluate_template("${{ " + source + " }}", self.contexts, self.functions())

    def json(self, template: str) -> Json:
        """A template's value: of any type where it is one whole expression. Raises ExpressionError."""
        return evaluate_template(template, self.contexts, self.functions())

    async def evaluated(self, read: Callable[[], T]) -> T:
        """Evaluates `read`, while expressions may use `hashFiles`."""
        return await self.job.hashes.evaluated(read)

    def variables(self) -> dict[str, str]:
        """The environment of the step's process."""
        return self.job.variables(self._own_variables(), step_variables(self.github))

    def host_variables(self) -> dict[str, str]:
        """The environment of what runs on this machine whatever the job runs in."""
        return self.job.host_variables(self._own_variables(), step_variables(self.github))

    def container_variables(self) -> dict[str, str]:
        """The variables of a separate container: nothing of this machine."""
        return self.job.container_variables(self._own_variables(), step_variables(self.github))

    def _own_variables(self) -> dict[str, str]:
        return {name: str(value) for name, value in self.env.items()}

    async def begin(self, lines: Iterable[str] = ()) -> None:
        """Opens the step's group in the log, with the lines that say what is about to run, and closes it."""
        self.is_begun = True
        turns = Turns()
        for line in (f"##[group]{self.title}", *lines, "##[endgroup]"):
            self.job.write(line)
            await turns.share()


def listed(title: str, values: Mapping[str, object]) -> list[str]:
    """The lines that show names with their values, those that are empty left out."""
    shown = [f"  {name}: {value}" for name, value in values.items() if value != ""]
    return [f"{title}:", *shown] if shown else []


def written_title(use: StepUse, stage: Stage) -> str:
    """The title of a step in the log, as the file has it: its name, else `Run ` and the first line of its command.

    Source: actions/runner, src/Runner.Worker/ActionRunner.cs (GenerateDisplayName).
    """
    return _titled(stage, *_parts(use.step))


def evaluated_title(step: StepContext) -> str:
    """The title with its expressions evaluated, as far as that is possible now."""
    before, template = _parts(step.use.step)
    try:
        return _titled(step.stage, before, step.text(template))
    except ExpressionError:
        return _titled(step.stage, before, template)


def _parts(step: Step) -> tuple[str, str]:
    """The first words of a title, and the template for the rest."""
    if step.name:
        return "", step.name
    if step.wait is not None:
        return "Wait for ", ", ".join(step.wait) or "all background steps"
    if step.cancel is not None:
        return "Cancel ", step.cancel
    return "Run ", step.run if step.run is not None else step.uses or ""


def _titled(stage: Stage, before: str, text: str) -> str:
    line = next(iter(text.strip().splitlines()), "")
    title = before + line if line else _UNTITLED
    return title if stage == "main" else f"{stage.capitalize()} {title}"
