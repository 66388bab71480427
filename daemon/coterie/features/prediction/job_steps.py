"""Lists the steps that a job can reach, including those of the repository's composite actions."""

import platform
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from itertools import islice
from pathlib import Path
from typing import Final

from coterie.features.prediction.known_values import UNKNOWN, KnownValues
from coterie.source.requirements import read_local_action
from coterie.system.machine import get_architecture
from coterie_protocols.workflow.model import Defaults, Json, PlannedJob, Step, Submission
from coterie_protocols.workflow.planning.static_contexts import build_static_contexts
from coterie_protocols.workflow.syntax.action_file import Composite
from coterie_protocols.workflow.syntax.action_reference import LocalAction, RepositoryAction, SelfAction, read_reference

ACTIONS_MAX: Final = 100
"""The maximum number of uses of composite actions that are expanded in one job."""
STEPS_MAX: Final = 1000
WORKSPACE: Final = "$GITHUB_WORKSPACE"
_EVENT_KEYS: Final = (
    *("event_name", "event", "actor", "repository", "repository_owner"),
    *("ref", "ref_name", "ref_type", "base_ref", "head_ref"),
)


@dataclass(frozen=True, slots=True)
class ReachableStep:
    """A step with its known values filled in.

    It `is_conditional` if a condition with an unknown value decides whether it runs. It `may_fail` with
    `continue-on-error`.
    """

    definition: Step
    script: str
    shell: str
    directory: str
    inputs: Mapping[str, str]
    env: Mapping[str, str]
    is_conditional: bool
    may_fail: bool

    @property
    def action(self) -> RepositoryAction | None:
        reference = read_reference(self.definition.uses or "")
        return reference if isinstance(reference, RepositoryAction) else None


def build_known_values(job: PlannedJob, submission: Submission, *, has_event: bool) -> KnownValues:
    """Return what is known when the job starts. Without `has_event`, the submission's event is only a placeholder."""
    complete: dict[str, Json] = {"matrix": dict(job.matrix)} if job.matrix else {}
    github: dict[str, Json] = {"workspace": WORKSPACE}
    if has_event:
        contexts = build_static_contexts(submission)
        complete |= {"inputs": contexts["inputs"], "vars": contexts["vars"]}
        assert isinstance(contexts["github"], dict)
        github |= {key: contexts["github"].get(key, "") for key in _EVENT_KEYS}
    runner = {"os": platform.system(), "arch": get_architecture().upper()}
    values = KnownValues(complete, {"github": github, "runner": runner})
    if UNKNOWN in submission.inputs.values():
        values = values.extend("inputs", submission.inputs)
    env = {name: values.render(text) for name, text in {**submission.plan.env, **job.env}.items()}
    exporting = [step.run for step in job.steps if step.run and "GITHUB_ENV" in step.run]
    fixed = {name: text for name, text in env.items() if not any(name in script for script in exporting)}
    return values.extend("env", {**fixed, **submission.options.env})


def list_steps(job: PlannedJob, submission: Submission, values: KnownValues, root: Path) -> list[ReachableStep]:
    """Return the steps in order, without those whose condition is known to be false."""
    own, inherited = job.defaults, submission.plan.defaults
    defaults = Defaults(own.shell or inherited.shell, own.working_directory or inherited.working_directory)
    return list(islice(_iter_steps(job.steps, values, defaults, None, root, set()), STEPS_MAX))


def _iter_steps(
    steps: Iterable[Step],
    job_values: KnownValues,
    defaults: Defaults,
    caller: ReachableStep | None,
    root: Path,
    expanded: set[str],
) -> Iterator[ReachableStep]:
    for step in steps:
        values = job_values.extend("env", {name: job_values.render(text) for name, text in step.env.items()})
        if (holds := values.decide(step.if_)) is False:
            continue
        reachable = ReachableStep(
            definition=step,
            script=values.render(step.run or ""),
            shell=values.render(step.shell or defaults.shell or "") if step.run else "",
            directory=values.render(step.working_directory or defaults.working_directory or "."),
            inputs={name.lower(): values.render(text) for name, text in step.with_.items()},
            env={name: str(value) for name, value in values.partial["env"].items()},
            is_conditional=holds is None or (caller is not None and caller.is_conditional),
            may_fail=step.continue_on_error is not False or (caller is not None and caller.may_fail),
        )
        yield reachable
        reference, key = read_reference(step.uses or ""), f"{step.uses} {reachable.inputs}"
        if not isinstance(reference, LocalAction | SelfAction) or key in expanded or len(expanded) >= ACTIONS_MAX:
            continue
        expanded.add(key)
        action = read_local_action(root, reference.path)
        if action is not None and isinstance(action.runs, Composite):
            inputs: dict[str, Json] = {
                name: reachable.inputs.get(name.lower(), values.render(spec.default))
                for name, spec in action.inputs.items()
            }
            inner = KnownValues(values.complete, {**values.partial, "inputs": {}}).extend("inputs", inputs)
            inner = inner.extend("github", {"action_path": f"{WORKSPACE}/{reference.path}"})
            yield from _iter_steps(action.runs.steps, inner, Defaults(), reachable, root, expanded)
