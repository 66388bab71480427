"""Runs one stage of one step: evaluates its condition, applies its timeout and determines its result.

Source: actions/runner, src/Runner.Worker/StepsRunner.cs and Handlers/CompositeActionHandler.cs.
"""

import math
from collections.abc import Mapping
from contextlib import nullcontext
from dataclasses import dataclass
from functools import partial
from typing import Final

import trio

from coterie.actions.runner.actions.reporting_actions import REPORTING_ACTIONS, find_matching_pattern, format_skip_hint
from coterie.actions.runner.jobs.job_state import JobRuntimeState
from coterie.actions.runner.output.step_records import LAST_LINES_MAX, StepResult, mask_annotation
from coterie.actions.runner.steps.conditions import Decision, decide_step
from coterie.actions.runner.steps.script_step import run_script
from coterie.actions.runner.steps.step_context import StepContext, StepDebugger, evaluate_title, format_raw_title
from coterie.actions.runner.steps.step_use import (
    JobStepFailed,
    ResolvedAction,
    Stage,
    StepInstance,
    StepScope,
    StepStopped,
)
from coterie.formats.failure_summary import summarize_failure
from coterie_protocols.names import Status
from coterie_protocols.workflow.expressions import ExpressionError
from coterie_protocols.workflow.model import Expr, Json
from coterie_protocols.workflow.syntax.action_reference import RepositoryAction, read_reference

MINUTES_MAX: Final = 7 * 24 * 60.0


@dataclass(slots=True)
class _StageState:
    """The progress of one stage.

    `has_started` is False if the step's `env` or `if` cannot be evaluated. In that case, `continue-on-error` has no
    effect.
    """

    outcome: Status = "cancelled"
    reason: str = ""
    has_started: bool = False
    is_at_breakpoint: bool = False
    seconds: float = 0.0


async def run_step(
    job: JobRuntimeState, scope: StepScope, use: StepInstance, stage: Stage, debugger: StepDebugger | None = None
) -> None:
    """Run one stage of a step if its condition holds. Failures are logged and recorded in `scope` or the job.

    If a debugger retries the stage, only the last attempt has a result.
    """
    step, state = StepContext(job, scope, use, stage, debugger), _StageState()
    number = 0 if scope.path else next(job.step_numbers)
    if not scope.path:
        job.step_lines.start(use.step.id)
    try:
        await _run_attempt(step, state)
        while await _consult_debugger(step, state):
            step, state = StepContext(job, scope, use, stage, debugger), _StageState()
            await _run_attempt(step, state)
    finally:
        conclusion = _conclude(step, state)
        job.resources.on_step(_build_result(step, state, conclusion, number))


async def _consult_debugger(step: StepContext, state: _StageState) -> bool:
    """Let the job pause at a breakpoint or a failure, apply the user's choice, and return whether to retry."""
    debugger = step.debugger
    if debugger is None or not (state.is_at_breakpoint or state.outcome == "failure"):
        return False
    choice = await debugger.pause(step, None if state.is_at_breakpoint else state.reason)
    if choice != "fail":
        step.scope.is_broken = False
    if choice == "skip":
        state.outcome, state.reason = "skipped", "skipped while debugging"
    elif choice == "fail" and state.is_at_breakpoint and step.job.progress != "cancelled":
        state.outcome, state.reason = "failure", "stopped at a breakpoint"
    return choice == "retry"


async def _run_attempt(step: StepContext, state: _StageState) -> None:
    started_at = trio.current_time()
    step.title = format_raw_title(step.use, step.stage)
    try:
        await _decide_and_run(step, state)
    except StepStopped as stopped:
        state.outcome = "cancelled"
        if not stopped.already_logged:
            step.output.error("The operation was canceled.")
    except (ExpressionError, JobStepFailed) as error:
        state.outcome, state.reason = "failure", str(error)
        if not state.has_started:
            _report_start(step)
        if not step.has_started:
            await step.log_start()
        if not (isinstance(error, JobStepFailed) and error.already_logged):
            step.output.error(str(error))
        _suggest_skipping(step)
    finally:
        state.seconds = trio.current_time() - started_at
        _charge_effects(step, state)


def _charge_effects(step: StepContext, state: _StageState) -> None:
    """Count what the step has stored. If the job has no room for it, discard it and fail the step."""
    effects = step.effects
    values = (effects.outputs, effects.env, effects.path, effects.state, step.use.state)
    try:
        for value in filter(None, values):
            step.job.budget.charge(value)
    except ExpressionError as error:
        for value in values:
            value.clear()
        step.output.error(str(error))
        if state.outcome == "success":
            state.outcome, state.reason = "failure", str(error)


def _report_start(step: StepContext) -> None:
    step.job.resources.report(step.job.masker.mask(step.title), len(step.scope.path))


def _suggest_skipping(step: StepContext) -> None:
    """If the failed action only reports to an outside service, say how to leave it out."""
    action = read_reference(step.use.step.uses or "")
    if isinstance(action, RepositoryAction) and find_matching_pattern(REPORTING_ACTIONS, action):
        step.output.warning(
            f"{action.key} reports to an outside service, which usually requires a token. To skip it, "
            f"{format_skip_hint(action, step.use.step.with_)}"
        )


def _build_result(step: StepContext, state: _StageState, conclusion: Status, number: int) -> StepResult:
    mask, output = step.job.masker.mask, step.output
    cpu_ms, peak_memory = step.job.resources.processes.take_usage()
    container_cpu_ms, container_memory = step.job.resources.containers.take_usage()
    lines, is_unsuccessful = step.job.step_lines, state.outcome in ("failure", "cancelled")
    needs_own_lines = is_unsuccessful and lines.is_concurrent(step.top_level_id)
    line_ranges = () if step.scope.path else lines.finish(step.top_level_id, step.job.resources.log.line_count)
    return StepResult(
        path=(*step.scope.path, step.use.step.id),
        stage=step.stage,
        title=mask(step.title),
        outcome=state.outcome,
        conclusion=conclusion,
        seconds=state.seconds,
        reason=mask(state.reason),
        annotations=tuple(mask_annotation(annotation, mask) for annotation in output.annotations.items),
        summary=mask(output.summary),
        cpu_ms=cpu_ms + container_cpu_ms,
        peak_memory=peak_memory + container_memory,
        cause=summarize_failure(map(mask, output.tail.list_lines())) if conclusion == "failure" else "",
        line_ranges=line_ranges if needs_own_lines else (),
        last_lines=tuple(map(mask, output.tail.list_lines()[-LAST_LINES_MAX:])) if needs_own_lines else None,
        number=number,
    )


async def _decide_and_run(step: StepContext, state: _StageState) -> None:
    definition = step.use.step
    await step.evaluate_with_hashes(lambda: step.set_env(definition.env))
    step.title = evaluate_title(step)
    try:
        decision = await step.evaluate_with_hashes(lambda: _evaluate_step_condition(step))
    except ExpressionError:
        step.scope.is_broken = True
        raise
    if not decision.holds:
        state.outcome, state.reason = "skipped", decision.reason
        if step.job.progress == "success":
            step.write(f"Skipped {step.title}: {decision.reason}")
        return
    if step.use.skip_reason:
        state.outcome, state.reason = "skipped", step.use.skip_reason
        step.output.warning(f"Skipped {step.title}: {state.reason}")
        return
    if step.debugger is not None and step.debugger.enter_step(step):
        state.is_at_breakpoint = True
        return
    _report_start(step)
    state.has_started = True
    minutes = await _evaluate_step_timeout(step)
    tolerance = step.job.resources.store.tolerate_conflicts() if definition.continue_on_error else nullcontext()
    with tolerance, step.job.timeouts.limit(minutes * 60 if minutes else math.inf) as limit:
        await _execute(step)
        state.outcome = "success"
    if limit.cancelled_caught:
        is_composite = step.use.action is not None and step.use.action.is_composite
        if is_composite:
            step.output.error("The action has timed out.")  # the message of the interrupted nested step
        raise JobStepFailed(f"The action '{step.title}' has timed out after {minutes:g} minutes.", is_composite)


def _evaluate_step_condition(step: StepContext) -> Decision:
    functions, definition = step.build_functions(), step.use.step
    if definition.wait is not None or definition.cancel is not None:
        return Decision(True)
    if step.stage == "main":
        return decide_step(definition.if_, step.contexts, functions)
    from coterie.actions.runner.actions.action_step import evaluate_inputs

    action = step.use.action
    assert action is not None, "only actions have pre and post stages"
    condition = action.get_condition(step.stage)
    # The condition belongs to the action, so `inputs` refers to the action's inputs. They can be slow to evaluate.
    inputs: Json = dict(evaluate_inputs(step, action.definition)) if "inputs" in condition.lower() else {}
    return decide_step(condition, {**step.contexts, "inputs": inputs}, functions)


async def _execute(step: StepContext) -> None:
    """Execute the step. Raise StepStopped if the job is cancelled and the step's condition no longer holds."""
    use, background = step.use, step.job.background
    if use.step.wait is not None:
        await step.log_start()
        await background.wait(use.step.wait)
        return
    if use.step.cancel is not None:
        await step.log_start()
        await background.stop(use.step.cancel)
        return
    if use.step.uses is not None and use.action is None:
        await step.job.resources.actions.resolve_deferred(use, len(step.scope.path))
    if use.action is not None and use.action.is_composite:
        await _run_action(step, use.action)  # each nested step handles cancellation itself
        return
    with step.job.stoppable(lambda: _evaluate_step_condition(step).holds) as scope:
        if use.action is None:
            await run_script(step)
        else:
            await _run_action(step, use.action)
    if scope.cancelled_caught:
        raise StepStopped


async def _run_action(step: StepContext, action: ResolvedAction) -> None:
    from coterie.actions.runner.actions.action_step import run_action  # lazy: script-only jobs do not need it

    async with step.job.reports.watch_action(step.use.step.uses if step.stage == "main" else None):
        await run_action(step, action, partial(run_step, debugger=step.debugger))


def _conclude(step: StepContext, state: _StageState) -> Status:
    """Determine the step's conclusion and publish its results.

    The results of a background step are published later, when another step waits for it.
    """
    conclusion = state.outcome
    if conclusion == "failure":  # the cause may have been temporary
        step.job.config.trace.block("it tolerated the failure of a step")
    if conclusion == "failure" and state.has_started and _should_continue_on_error(step):
        conclusion = "success"
    publish = partial(_publish_results, step, state.outcome, conclusion)
    if _is_in_background(step):
        step.use.publish_results, step.use.conclusion, step.use.title = publish, conclusion, step.title
        return conclusion
    publish()
    scope, reason = step.scope, f"step '{step.title}': {state.reason}"
    if scope.status is None:
        if conclusion == "failure":
            step.job.fail(reason)
    elif conclusion == "cancelled" or (conclusion == "failure" and scope.status == "success"):
        scope.status, scope.reason = conclusion, reason
    return conclusion


def _publish_results(step: StepContext, outcome: Status, conclusion: Status) -> None:
    step.job.apply_effects(step.effects)
    step.use.state.update(step.effects.state)
    if step.stage == "main" and not step.use.step.id.startswith("__"):
        outputs: Json = dict(_deduplicate_outputs(step.effects.outputs))
        step.scope.steps[step.use.step.id] = {"outputs": outputs, "outcome": outcome, "conclusion": conclusion}


def _deduplicate_outputs(outputs: Mapping[str, str]) -> dict[str, str]:
    """Merge output names that differ only in case. The first spelling and the last value win."""
    names: dict[str, str] = {}
    return {names.setdefault(name.lower(), name): value for name, value in outputs.items()}


def _is_in_background(step: StepContext) -> bool:
    return step.use.step.background and step.stage == "main"


def _should_continue_on_error(step: StepContext) -> bool:
    try:
        return evaluate_boolean(step, step.use.step.continue_on_error)
    except ExpressionError as error:
        step.output.error(
            "The step failed and an error occurred when attempting to determine whether to continue on error."
        )
        step.output.error(str(error))
        return False


async def _evaluate_step_timeout(step: StepContext) -> float:
    """Return the step's timeout in minutes. If it is invalid, report an error and return 0 (no timeout)."""
    try:
        return await step.evaluate_with_hashes(lambda: evaluate_timeout_minutes(step, step.use.step.timeout_minutes))
    except (ExpressionError, JobStepFailed) as error:
        step.output.error("An error occurred when attempting to determine the step timeout.")
        step.output.error(str(error))
        return 0.0


def evaluate_boolean(step: StepContext, source_value: bool | Expr) -> bool:
    """Evaluate a boolean literal or expression. Raise ExpressionError on failure."""
    return source_value if isinstance(source_value, bool) else step.evaluate_expression(source_value.source) is True


def evaluate_timeout_minutes(step: StepContext, timeout: float | Expr | None, default: float = 0.0) -> float:
    """Evaluate a timeout. Return `default` if the timeout is unset or not positive.

    Raise ExpressionError or JobStepFailed if it is invalid.
    """
    value = step.evaluate_expression(timeout.source) if isinstance(timeout, Expr) else timeout
    if value is None:
        return default
    if isinstance(value, bool) or not isinstance(value, int | float):
        raise JobStepFailed(f"timeout-minutes must be a number, not {value!r}")
    return min(float(value), MINUTES_MAX) if value > 0 else default
