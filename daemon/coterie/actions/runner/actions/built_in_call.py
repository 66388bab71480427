"""Gives built-in actions access to their step and its job."""

from collections.abc import Mapping

from coterie.actions.runner.built_in.action import ActionCall, translate_lines
from coterie.actions.runner.steps.step_context import StepContext


def build_call(step: StepContext, inputs: Mapping[str, str], in_container: bool = False) -> ActionCall:
    """Return the call of an action, with the paths of the job container if it runs there, and else the host's."""
    job, effects = step.job, step.effects
    variables = host_variables = step.build_host_variables()
    if (container := job.resources.containers.job) is not None:
        translate = container.paths.to_container if in_container else container.paths.to_host
        inputs = {name: translate_lines(value, translate) for name, value in inputs.items()}
        if in_container:
            variables = {name: translate(value) for name, value in step.build_variables().items()}
    return ActionCall(
        inputs={name.lower(): value for name, value in inputs.items()},
        variables=variables,
        host_variables=host_variables,
        container=container if in_container else None,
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
        spares=job.resources.spares,
        on_checkout=step.debugger.record_checkout if step.debugger else None,
        job_status=job.progress,
        job_steps=job.definition.steps,
        trace=job.config.trace,
        outputs=effects.outputs,
        state=step.use.state,
        env=effects.env,
        path=effects.path,
    )
