"""Runs one job: the `pre` stages of its actions, its steps and the `post` stages, then evaluates its outputs.

Source: actions/runner, src/Runner.Worker/{StepsRunner,JobRunner,JobExtension}.cs; docs.github.com, "Workflow syntax".
"""

from collections.abc import Sequence
from contextlib import AsyncExitStack
from functools import partial
from typing import Final

import trio

from coterie.actions.runner.built_in.action import ActionFailed
from coterie.actions.runner.containers.spec import evaluate_container, evaluate_services
from coterie.actions.runner.jobs.contexts import JobConfig, build_github_context
from coterie.actions.runner.jobs.feature_actions import RunningJob
from coterie.actions.runner.jobs.job_outcome import JobOutcome
from coterie.actions.runner.jobs.job_state import JobResources, JobRuntimeState
from coterie.actions.runner.jobs.runner_settings import JobLimits
from coterie.actions.runner.output.step_records import StepOutput, StepResult
from coterie.actions.runner.steps.background_steps import BackgroundSteps
from coterie.actions.runner.steps.shard_check import require_share
from coterie.actions.runner.steps.step_context import StepContext, StepDebugger, format_raw_title
from coterie.actions.runner.steps.step_run import evaluate_boolean, evaluate_timeout_minutes, run_step
from coterie.actions.runner.steps.step_use import JobStepFailed, Stage, StepInstance, StepScope
from coterie.formats.command_outputs import redact_output
from coterie.formats.submitter import SUBMITTER_VARIABLE
from coterie_protocols.errors import UserError
from coterie_protocols.results import format_timeout
from coterie_protocols.scheduling.tasks.step_records import is_web_url
from coterie_protocols.workflow.expressions import ExpressionError
from coterie_protocols.workflow.model import Defaults, PlannedJob, Step

OUTPUTS_CHARS_MAX: Final = 1024 * 1024
"""The maximum total length of a job's outputs: 1 MB, as on GitHub."""


class JobRun:
    """One execution of a job."""

    def __init__(self, config: JobConfig, job: PlannedJob, tools: JobResources, limits: JobLimits) -> None:
        self._job = job
        self._limits = limits
        self._debugger: StepDebugger | None = None
        self._state = JobRuntimeState(config, job, tools)
        self._scope = StepScope(build_github_context(config, job.job), dict(config.submission.inputs))

    async def run(self) -> JobOutcome:
        """Run the steps, then evaluate the outputs. Errors in the workflow become a failed outcome."""
        state = self._state
        try:
            minutes = evaluate_timeout_minutes(
                self._create_context(), self._job.timeout_minutes, self._limits.job_minutes
            )
            self._set_up()
            uses = await state.resources.actions.prepare(self._job.steps)
        except (ExpressionError, JobStepFailed) as error:
            return self._fail(str(error))
        if state.resources.debugger is not None:
            from coterie.actions.runner.debug.job_debugger import JobDebugger  # lazy: few runs are debugged

            self._debugger = JobDebugger(state, self._job.job, uses, state.resources.debugger)
        async with AsyncExitStack() as cleanup, trio.open_nursery() as nursery:
            running = RunningJob(state.config.task, nursery, cleanup, state.write, state.resources.containers.is_open)
            state.running_job = running
            nursery.start_soon(self._watch_for_cancellation, minutes, running.steps)
            try:
                with running.steps:
                    async with trio.open_nursery() as background:
                        state.background = BackgroundSteps(background)
                        await self._run_steps(uses)
            finally:
                if running.last_look is not None:
                    running.last_look.is_between_steps.set()
            await self._confirm_success(running)
            await self._allow_last_look()
            running.has_finished_steps = True
            running.has_succeeded = state.progress == "success"
            nursery.cancel_scope.cancel()
        outcome = self._build_outcome()
        outcome.environment_url = self._evaluate_environment_url()
        outcome.tests = await trio.to_thread.run_sync(state.reports.collect, state.masker, abandon_on_cancel=True)
        if state.missing_share:
            return require_share(state, outcome)
        return outcome

    def _create_context(self) -> StepContext:
        """Create a step context for evaluating job-level templates."""
        return StepContext(self._state, self._scope, StepInstance(Step(id="", position=self._job.position)), "main")

    def _set_up(self) -> None:
        plan = self._state.config.submission.plan
        for env in (plan.env, self._job.env):
            self._state.env.update(self._create_context().render_all(env))
        context, job_defaults, workflow_defaults = self._create_context(), self._job.defaults, plan.defaults
        self._scope.defaults = Defaults(
            shell=context.render(job_defaults.shell or workflow_defaults.shell) or None,
            working_directory=context.render(job_defaults.working_directory or workflow_defaults.working_directory)
            or None,
        )

    async def _start_containers(self, uses: Sequence[StepInstance]) -> bool:
        """Start the job's containers. Return False if that fails or the job is cancelled meanwhile."""
        job, state, context = self._job, self._state, self._create_context()
        containers, evaluate = state.resources.containers, context.evaluate_value
        try:
            job_container = evaluate_container(job.container, evaluate) if job.container is not None else None
            services = evaluate_services(job.services, evaluate)
            with state.stoppable(lambda: False):
                if job_container or services:
                    await containers.start(job_container, services)
                    await state.connect_container()
                elif any(use.is_docker for use in uses):
                    await containers.open()  # fail before any step runs if there is no engine
                return True
        except (ExpressionError, JobStepFailed) as error:
            hints = {hint for printed, hint in state.resources.failure_hints.items() if printed in str(error)}
            state.error(message := " ".join((str(error), *hints)))
            state.fail(message)
        return False

    async def _run_steps(self, uses: Sequence[StepInstance]) -> None:
        if not await self._start_containers(uses):
            return
        await self._run_stage("pre", [use for use in uses if use.has_pre])
        await self._run_stage("main", uses)
        await self._run_stage("main", self._build_implicit_wait())
        for use in self._state.background.failed_before_stop:
            self._state.fail(f"step '{format_raw_title(use, 'main')}' failed before it was stopped")
        await self._run_stage("post", [use for use in reversed(self._state.started_actions) if use.has_post])

    async def _run_stage(self, stage: Stage, uses: Sequence[StepInstance]) -> None:
        for use in uses:
            await self._allow_last_look()
            run = partial(run_step, self._state, self._scope, use, stage, self._debugger)
            if use.step.background and stage == "main":
                await self._state.background.start(use, run)
            else:
                await run()

    async def _confirm_success(self, running: RunningJob) -> None:
        state = self._state
        if running.on_success is None or state.progress != "success":
            return
        try:
            with state.stoppable(lambda: False):
                await running.on_success()
        except ActionFailed as error:
            state.error(str(error))
            state.fail(str(error))

    async def _allow_last_look(self) -> None:
        look = self._state.running_job.last_look
        if look is not None and (look.is_due.is_set() or self._state.progress != "success"):
            look.is_due.set()
            look.is_between_steps.set()
            await look.is_finished.wait()

    def _build_implicit_wait(self) -> Sequence[StepInstance]:
        """Return a final step that waits for the background steps that no step has waited for, if there are any."""
        if not self._state.background.has_unawaited:
            return ()
        return (StepInstance(Step(id="__implicit_wait_all", position=self._job.position, wait=())),)

    async def _watch_for_cancellation(self, minutes: float, steps: trio.CancelScope) -> None:
        """Cancel the job on request or timeout, then stop any steps that outlast the grace period."""
        state, cancellation = self._state, self._state.resources.cancellation
        with state.timeouts.limit(minutes * 60), cancellation.interruptible():
            await trio.sleep_forever()
        if (look := state.running_job.last_look) is not None:
            look.is_due.set()
            await look.is_released.wait()
        if cancellation.reason is None:
            state.error(self._explain_timeout(minutes))
            state.cancel(format_timeout(minutes))
        else:
            state.write(f"The job was cancelled: {cancellation.reason}")
            state.cancel(cancellation.reason)
        await trio.sleep(self._limits.cancelled_s)
        state.error(f"The remaining steps did not finish within {self._limits.cancelled_s:.0f} s of the cancellation.")
        steps.cancel()

    def _explain_timeout(self, minutes: float) -> str:
        task = self._state.config.task
        command = f"rerun --failed {task.run}" if task.owners else f"run --resume {task.run}"
        return (
            f"The job has exceeded the maximum execution time of {minutes:g} minutes. "
            f"Raise `timeout-minutes`, or run it again with any state that it has saved: coterie {command}"
        )

    def _build_outcome(self) -> JobOutcome:
        state = self._state
        try:
            outputs = self._evaluate_outputs()
        except ExpressionError as error:
            return self._fail(f"cannot evaluate the job's outputs: {error}")
        except UserError as error:
            return self._fail(error.message)
        return JobOutcome(state.progress, state.reason, outputs, state.progress == "failure" and self._is_tolerated())

    def _evaluate_outputs(self) -> dict[str, str]:
        state = self._state
        outputs = {name: value for name, value in self._create_context().render_all(self._job.outputs).items() if value}
        dropped = [name for name, value in outputs.items() if state.masker.contains_secret(value)]
        if SUBMITTER_VARIABLE in self._job.env:
            redacted = {name: redact_output(name, outputs[name], state.masker.mask) for name in dropped}
            outputs |= {name: value for name, value in redacted.items() if value is not None}
            dropped = [name for name in dropped if redacted[name] is None]
        if dropped:
            output = StepOutput(state.write)
            for name in dropped:
                output.warning(f"Skip output '{name}' since it may contain secret.")
                del outputs[name]
            annotations = tuple(output.annotations.items)  # remote observers of the run do not see the log
            state.resources.on_step(
                StepResult(
                    ("__outputs",),
                    "post",
                    "Complete job",
                    "success",
                    "success",
                    annotations=annotations,
                    number=next(self._state.step_numbers),
                )
            )
        chars = sum(map(len, outputs.values()))
        if chars > OUTPUTS_CHARS_MAX:
            raise UserError(f"the outputs have {chars} characters; the limit is {OUTPUTS_CHARS_MAX}")
        return outputs

    def _evaluate_environment_url(self) -> str:
        """Return the URL of the job's deployment. A URL that cannot be shown is a warning, as the job has deployed."""
        if not self._job.environment_url:
            return ""
        try:
            url = self._create_context().render(self._job.environment_url).strip()
        except ExpressionError as error:
            problem = str(error)
        else:
            if self._state.masker.contains_secret(url):
                problem = "it may contain a secret"
            elif url and not is_web_url(url):
                problem = "it is not an http or https URL"
            else:
                return url
        self._state.write(f"##[warning]The environment's URL is not shown: {problem}")
        return ""

    def _fail(self, reason: str) -> JobOutcome:
        self._state.error(reason)
        return JobOutcome("failure", self._state.reason or reason, tolerated=self._is_tolerated())

    def _is_tolerated(self) -> bool:
        try:
            return evaluate_boolean(self._create_context(), self._job.continue_on_error)
        except ExpressionError as error:
            self._state.error(f"continue-on-error: {error}")
            return False
