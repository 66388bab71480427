"""Runs one stage of one step: evaluates its condition, applies its timeout and determines its result.

Source: actions/runner, src/Runner.Worker/StepsRunner.cs and Handlers/CompositeActionHandler.cs.
"""

import math
from collections.abc import Mapping
from dataclasses import dataclass
from functools import partial
from typing import Final

import trio

from coterie.runner.jobs.job_state import JobState
from coterie.runner.output.step_records import StepEnd, masked
from coterie.runner.steps.conditions import Decision, decide
from coterie.runner.steps.script_step import run_script
from coterie.runner.steps.step_context import StepContext, evaluated_title, written_title
from coterie.runner.steps.step_use import FoundAction, JobStepFailed, Stage, StepScope, StepStopped, StepUse
from coterie_protocols.names import Status
from coterie_protocols.workflow.expressions import ExpressionError
from coterie_protocols.workflow.model import Expr, Json

MINUTES_MAX: Final = 7 * 24 * 60.0


@dataclass(slots=True)
class _Ending:
    """`has_started` is False if the step's `env` or `if` cannot be evaluated. `continue-on-error` then has no
    effect.
    """

    outcome: Status = "cancelled"
    why: str = ""
    has_begun: bool = False


async def run_step(job: JobState, scope: StepScope, use: StepUse, stage: Stage) -> None:
    """Run one stage of a step if its condition holds. Failures are logged and recorded in `scope` or the job."""
    started_at = trio.current_time()
    step = StepContext(job, scope, use, stage)
    step.title = written_title(use, stage)
    state = _Ending()
    try:
        await _decide_and_run(step, state)
    except StepStopped as stopped:
        state.outcome = "cancelled"
        if not stopped.told:
            step.output.error("The operation was canceled.")
    except (ExpressionError, JobStepFailed) as error:
        state.outcome, state.why = "failure", str(error)
        if not step.is_begun:
            await step.begin()
        if not (isinstance(error, JobStepFailed) and error.told):
            step.output.error(str(error))
    finally:
        conclusion = _conclude(step, state)
        job.tools.on_step(_end_of(step, state, conclusion, trio.current_time() - started_at))


def _end_of(step: StepContext, state: _Ending, conclusion: Status, seconds: float) -> StepEnd:
    mask, output = step.job.masker.mask, step.output
    return StepEnd(
        path=(*step.scope.path, step.use.step.id),
        stage=step.stage,
        title=mask(step.title),
        outcome=state.outcome,
        conclusion=conclusion,
        seconds=seconds,
        reason=mask(state.why),
        annotations=tuple(masked(annotation, mask) for annotation in output.annotations.kept),
        summary=mask(output.summary),
    )


async def _decide_and_run(step: StepContext, state: _Ending) -> None:
    definition = step.use.step
    await step.evaluated(lambda: step.set_env(definition.env))
    step.title = evaluated_title(step)
    try:
        decision = await step.evaluated(lambda: _decision(step))
    except ExpressionError:
        step.scope.is_broken = True
        raise
    if not decision.holds:
        state.outcome, state.why = "skipped", decision.why
        if step.job.progress == "success":
            step.job.write(f"Skipped {step.title}: {decision.why}")
        return
    step.job.tools.report(step.job.masker.mask(step.title), len(step.scope.path))
    state.has_begun = True
    minutes = await _minutes(step)
    with trio.move_on_after(minutes * 60 if minutes else math.inf) as limit:
        await _perform(step)
        state.outcome = "success"
    if limit.cancelled_caught:
        is_composite = step.use.action is not None and step.use.action.is_composite
        if is_composite:
            step.output.error("The action has timed out.")  # the message of the interrupted nested step
        raise JobStepFailed(f"The action '{step.title}' has timed out after {minutes:g} minutes.", is_composite)


def _decision(step: StepContext) -> Decision:
    functions, definition = step.functions(), step.use.step
    if definition.wait is not None or definition.cancel is not None:
        return Decision(True)
    if step.stage == "main":
        return decide(definition.if_, step.contexts, functions)
    from coterie.runner.actions.action_step import inputs_of

    action = step.use.action
    assert action is not None, "only actions have pre and post stages"
    # The condition belongs to the action, so `inputs` refers to the action's inputs.
    inputs: Json = dict(inputs_of(step, action.definition))
    return decide(action.condition(step.stage), {**step.contexts, "inputs": inputs}, functions)


async def _perform(step: StepContext) -> None:
    """Execute the step. Raise StepStopped if the job is cancelled and the step's condition no longer holds."""
    use, background = step.use, step.job.background
    if use.step.wait is not None:
        await step.begin()
        await background.wait(use.step.wait)
        return
    if use.step.cancel is not None:
        await step.begin()
        await background.stop(use.step.cancel)
        return
    if use.step.uses is not None and use.action is None:
        await step.job.tools.actions.find_late(use, len(step.scope.path))
    if use.action is not None and use.action.is_composite:
        await _run_action(step, use.action)  # each nested step handles cancellation itself
        return
    with step.job.stoppable(lambda: _decision(step).holds) as scope:
        if use.action is None:
            await run_script(step)
        else:
            await _run_action(step, use.action)
    if scope.cancelled_caught:
        raise StepStopped


async def _run_action(step: StepContext, action: FoundAction) -> None:
    from coterie.runner.actions.action_step import run_action  # lazy: script-only jobs do not need it

    await run_action(step, action, run_step)


def _conclude(step: StepContext, state: _Ending) -> Status:
    """Determine the step's conclusion and publish its results. A background step publishes them when waited for."""
    conclusion = state.outcome
    if conclusion == "failure" and state.has_begun and _continues(step):
        conclusion = "success"
    publish = partial(_leave, step, state.outcome, conclusion)
    if _is_in_background(step):
        step.use.leave, step.use.conclusion = publish, conclusion
        return conclusion
    publish()
    scope, reason = step.scope, f"step '{step.title}': {state.why}"
    if scope.status is None:
        if conclusion == "failure":
            step.job.fail(reason)
    elif conclusion == "cancelled" or (conclusion == "failure" and scope.status == "success"):
        scope.status, scope.reason = conclusion, reason
    return conclusion


def _leave(step: StepContext, outcome: Status, conclusion: Status) -> None:
    step.job.take(step.effects)
    step.use.state.update(step.effects.state)
    if step.stage == "main" and not step.use.step.id.startswith("__"):
        outputs: Json = dict(_by_name(step.effects.outputs))
        step.scope.steps[step.use.step.id] = {"outputs": outputs, "outcome": outcome, "conclusion": conclusion}


def _by_name(outputs: Mapping[str, str]) -> dict[str, str]:
    """Merge output names that differ only in case. The first spelling and the last value win."""
    names: dict[str, str] = {}
    return {names.setdefault(name.lower(), name): value for name, value in outputs.items()}


def _is_in_background(step: StepContext) -> bool:
    return step.use.step.background and step.stage == "main"


def _continues(step: StepContext) -> bool:
    try:
        return is_true(step, step.use.step.continue_on_error)
    except ExpressionError as error:
        step.output.error(
            "The step failed and an error occurred when attempting to determine whether to continue on error."
        )
        step.output.error(str(error))
        return False


async def _minutes(step: StepContext) -> float:
    """Return the step's timeout in minutes. If it is invalid, report an error and return 0 (no timeout)."""
    try:
        return await step.evaluated(lambda: minutes_of(step, step.use.step.timeout_minutes))
    except (ExpressionError, JobStepFailed) as error:
        step.output.error("An error occurred when attempting to determine the step timeout.")
        step.output.error(str(error))
        return 0.0


def is_true(step: StepContext, source_value: bool | Expr) -> bool:
    """Evaluate a boolean literal or expression. Raise ExpressionError on failure."""
    return source_value if isinstance(source_value, bool) else step.value(source_value.source) is True


def minutes_of(step: StepContext, timeout: float | Expr | None, default: float = 0.0) -> float:
    """Evaluate a timeout. Return `default` if it is unset or not positive. Raise ExpressionError or JobStepFailed."""
    value = step.value(timeout.source) if isinstance(timeout, Expr) else timeout
    if value is None:
        return default
    if isinstance(value, bool) or not isinstance(value, int | float):
        raise JobStepFailed(f"timeout-minutes must be a number, not {value!r}")
    return min(float(value), MINUTES_MAX) if value > 0 else default
