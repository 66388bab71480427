"""Gives built-in actions access to their step and its job."""

from collections.abc import Mapping

from coterie.runner.built_in.action import ActionCall
from coterie.runner.steps.step_context import StepContext


def build_call(step: StepContext, inputs: Mapping[str, str]) -> ActionCall:
    job, effects = step.job, step.effects
    return ActionCall(
        inputs={name.lower(): value for name, value in inputs.items()},
        variables=step.build_host_variables(),
        github=step.github,
        workspace=job.config.workspace,
        processes=job.resources.processes,
        exchange=job.resources.exchange,
        masker=job.masker,
        source=job.resources.source,
        store=job.resources.store,
        write=step.write,
        warn=step.output.warning,
        submission=job.config.submission,
        find_mirror=job.resources.actions.sources.find_mirror,
        withholds_mirrors=job.resources.actions.sources.has_withheld,
        runner_dir=job.resources.actions.sources.runner_dir,
        attempt=job.config.task.attempt,
        on_checkout=step.debugger.record_checkout if step.debugger else None,
        job_status=job.progress,
        outputs=effects.outputs,
        state=step.use.state,
        env=effects.env,
        path=effects.path,
    )
