"""Decides at which steps a job pauses, and holds it there.

Breakpoints match only top-level steps. While a background step is paused, the others continue until one waits for it.
For a Docker action, the shell is in the job, not in the action's container.
"""

import math
from collections.abc import Sequence
from functools import partial
from typing import Final

import trio

from coterie.actions.runner.built_in.action import ActionCall
from coterie.actions.runner.debug.breakpoints import matches_step
from coterie.actions.runner.debug.checkouts import Checkouts
from coterie.actions.runner.debug.paused_step import PausedStep
from coterie.actions.runner.debug.step_environment import StepEnvironment
from coterie.actions.runner.debug.workflow_edits import WorkflowEdits
from coterie.actions.runner.jobs.job_state import JobRuntimeState
from coterie.actions.runner.steps.step_context import StepContext
from coterie.actions.runner.steps.step_run import evaluate_boolean
from coterie.actions.runner.steps.step_use import JobStepFailed, StepEffects, StepInstance
from coterie.formats.debug_protocol import LOG_PREFIX, Pause
from coterie.formats.humanize import truncate
from coterie.node.ports.debugger import Debugger
from coterie_protocols.workflow.expressions import ExpressionError

TAIL_LINES: Final = 20
LINE_CHARS_MAX: Final = 1000


class JobDebugger:
    """The debugger of the job `key`, whose top-level steps are `uses`.

    A job pauses at the innermost step that failed, so a retry inside a composite action repeats only that step. Once a
    failure has been accepted, the failures that follow from it cause no further pauses.
    """

    def __init__(self, job: JobRuntimeState, key: str, uses: Sequence[StepInstance], debugger: Debugger) -> None:
        self._job = job
        self._debugger = debugger
        submission = job.config.submission
        self._edits = WorkflowEdits(submission.plan.file, submission.files.get(submission.plan.file, ""), key, uses)
        self._checkouts = Checkouts()
        self._steps: dict[tuple[str, ...], StepContext] = {}
        self._passed_breakpoints: set[str] = set()
        self._has_accepted_failure = False
        self._lock = trio.Lock()  # background steps can fail at the same time

    def enter_step(self, step: StepContext) -> bool:
        """Record that a step is about to execute, and return whether it must pause at a breakpoint first."""
        definition = step.use.step
        self._steps[(*step.scope.path, definition.id)] = step
        if step.scope.path or step.stage != "main" or definition.id in self._passed_breakpoints:
            return False
        self._passed_breakpoints.add(definition.id)
        is_named = any(matches_step(name, definition, step.title) for name in self._debugger.rules.before)
        return is_named and self._job.progress != "cancelled"

    async def record_checkout(self, call: ActionCall, directory: str) -> None:
        """Record that the run's source tree has been checked out, so that a retry can update it."""
        await self._checkouts.record(call, directory)

    async def pause(self, step: StepContext, failure: str | None) -> str:
        """Pause after a `failure`, or at a breakpoint if that is None. Return "retry", "skip" or "fail".

        Return "fail" immediately for a failure that does not call for a pause, and as soon as the job is cancelled.
        """
        if failure is not None and (not self._debugger.rules.on_failure or self._is_tolerated(step)):
            return "fail"
        choice = "fail"
        with self._job.stoppable(lambda: False), self._job.timeouts.suspend():
            async with self._lock:
                if self._job.progress != "cancelled" and not (failure is not None and self._has_accepted_failure):
                    choice = await self._hold(step, failure)
                    self._has_accepted_failure |= choice == "fail"
        return choice

    def _is_tolerated(self, step: StepContext) -> bool:
        """Return whether `continue-on-error` covers the step, or a composite action that contains it."""
        path = (*step.scope.path, step.use.step.id)
        # `continue-on-error` has no effect on a step that failed before it could start.
        depth_max = len(path) if self._steps.get(path) is step else len(path) - 1
        started = (self._steps[path[: depth + 1]] for depth in range(depth_max))
        try:
            return any(evaluate_boolean(each, each.use.step.continue_on_error) for each in started)
        except ExpressionError:
            return False  # the step reports this error when it concludes

    async def _hold(self, step: StepContext, failure: str | None) -> str:
        job = self._job
        try:
            environment = StepEnvironment(step)
        except JobStepFailed as error:
            job.write(f"##[warning]cannot pause the job: {error}")
            return "fail"
        path = (*step.scope.path, step.use.step.id)
        current_id = "" if step.stage == "post" else path[0]  # no step is left to edit in the `post` stage
        edit = partial(self._edits.apply, current_id=current_id, is_inside_action=len(path) > 1)
        job.write(f"{LOG_PREFIX}paused {'before' if failure is None else 'after'} the step '{step.title}'.")
        async with trio.open_nursery() as nursery:
            paused = PausedStep(job, self._describe(step, failure), environment, self._checkouts, edit, nursery)
            self._debugger.on_paused(paused)
            try:
                await paused.run()
            finally:
                job.write(f"{LOG_PREFIX}{paused.end_reason}.")
                self._debugger.on_resumed(paused)
            nursery.cancel_scope.cancel()
        self._keep_effects(step, paused.choice, await environment.collect_effects())
        return paused.choice or "fail"

    def _keep_effects(self, step: StepContext, choice: str, effects: StepEffects) -> None:
        """Replace the effects of a failed attempt by those of the user's commands, unless the failure stands."""
        if choice == "retry":
            self._job.apply_effects(effects)
        elif choice == "skip":
            effects.state = step.effects.state  # the action's `post` stage needs it to clean up
            step.effects = effects

    def _describe(self, step: StepContext, failure: str | None) -> Pause:
        def format_text(text: str) -> str:
            return truncate(self._job.masker.mask(text), LINE_CHARS_MAX)

        return Pause(
            job=self._job.config.task.task,
            step=format_text(step.title),
            is_breakpoint=failure is None,
            reason=format_text(failure or ""),
            remaining_s=math.ceil(self._debugger.rules.limit_s),
            workflow=self._job.config.submission.plan.file,
            tail=tuple(format_text(line) for line in step.output.tail.list_lines()[-TAIL_LINES:] if line),
        )
