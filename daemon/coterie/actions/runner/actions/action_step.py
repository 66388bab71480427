"""Executes a step that uses an action. JavaScript and Docker actions are delegated to `program_action`.

Source: actions/runner, src/Runner.Worker/ActionRunner.cs and Handlers/CompositeActionHandler.cs.
"""

import os
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final, assert_never, cast

from coterie.actions.runner.actions.built_in_call import build_call
from coterie.actions.runner.actions.program_action import run_docker, run_javascript
from coterie.actions.runner.built_in.action import ActionFailed, BuiltInAction, get_input
from coterie.actions.runner.built_in.helper_process import find_container_problem
from coterie.actions.runner.jobs.job_state import JobRuntimeState
from coterie.actions.runner.jobs.job_trace import find_own_commit
from coterie.actions.runner.steps.step_context import StepContext, format_section
from coterie.actions.runner.steps.step_use import (
    JobStepFailed,
    ResolvedAction,
    Stage,
    StepInstance,
    StepScope,
    StepStopped,
)
from coterie_protocols.names import STATE_ACTION
from coterie_protocols.workflow.expressions import interpolate
from coterie_protocols.workflow.model import Json
from coterie_protocols.workflow.syntax.action_file import ActionFile, Composite, Docker, JavaScript
from coterie_protocols.workflow.syntax.action_reference import ImageAction, LocalAction, RepositoryAction

RunStep = Callable[[JobRuntimeState, StepScope, StepInstance, Stage], Awaitable[None]]


_DOCKER_INPUTS: Final = ("entryPoint", "args")
"""Inputs that every Docker action accepts."""


async def run_action(step: StepContext, action: ResolvedAction, run_step: RunStep) -> None:
    """Run the current stage of the action. Raise ExpressionError, JobStepFailed or StepStopped."""
    reference, definition = action.reference, action.definition
    remote = reference if isinstance(reference, RepositoryAction) else None
    step.github["action_repository"] = remote.repository if remote else ""
    step.github["action_ref"] = remote.ref if remote else ""
    if not step.use.post_due:
        step.use.post_due = True
        if not step.scope.path:
            step.job.started_actions.append(step.use)
    key = remote.key if remote and isinstance(definition, BuiltInAction) else ""
    own_commit = find_own_commit(key, step.use.step.with_)
    omitted = ["ref"] if own_commit else []
    if step.stage == "post" and step.use.state and isinstance(definition, BuiltInAction):
        omitted += definition.settled
    inputs = await step.evaluate_with_hashes(lambda: evaluate_inputs(step, definition, omitted))
    if remote and remote.key.endswith("/checkout") and step.stage == "main":  # also forks of actions/checkout
        _refuse_checkout_over_state(step, remote.key, inputs)
    trace = step.job.config.trace
    if isinstance(definition, BuiltInAction):
        if step.stage == "main":
            _report_unused_inputs(step, definition, inputs)
            trace.record_action(key, inputs, step.github, step.use.step.id)
        if own_commit:
            trace.record_own_commit(own_commit, step.job.config.submission)
            inputs["ref"] = interpolate(own_commit, step.contexts)  # `step.render` would make the ID an input
        await run_built_in(step, _bind_feature(step, key, definition), inputs)
        return
    _warn_about_usage(step, definition)
    if not isinstance(reference, ImageAction):  # a bare image does not declare its inputs
        extra_inputs = _DOCKER_INPUTS if isinstance(definition.runs, Docker) else ()
        _warn_about_unexpected_inputs(step, (*extra_inputs, *definition.inputs), inputs)
    assert action.directory is not None, "only built-in actions have no directory"
    match definition.runs:
        case Composite():
            await run_composite(step, definition.outputs, action.directory, inputs, run_step)
        case JavaScript():
            trace.record_program((*inputs.values(), *map(str, step.env.values())))
            try:
                await run_javascript(step, definition.runs, action.directory, _add_placeholder_token(remote, inputs))
            except JobStepFailed as error:
                raise JobStepFailed(f"{error}{_format_token_hint(definition, inputs)}", error.already_logged) from None
        case Docker():
            trace.block("it uses a container action")
            await run_docker(step, definition.runs, action.directory, inputs)
        case _:
            assert_never(definition.runs)


def _refuse_checkout_over_state(step: StepContext, key: str, inputs: Mapping[str, str]) -> None:
    """A checkout cleans its directory, and the next save would then replace the state by what is left.

    This cannot be checked before the step starts, because a checkout can be part of a local action that an earlier step
    has fetched, and its `path` can be an expression.
    """
    state = step.job.running_job.state_directory
    if state is None:
        return
    call = build_call(step, inputs)
    directory = call.workspace.source / call.workspace.to_host(get_input(call, "path"))
    if Path(os.path.realpath(state)).is_relative_to(os.path.realpath(directory)):
        raise JobStepFailed(
            f"{key} would delete the restored state; put it before {STATE_ACTION}, "
            "or keep the state outside the checkout, such as in ~/data"
        )


def _bind_feature(step: StepContext, key: str, declared: BuiltInAction) -> BuiltInAction:
    """Return the action with the implementation of a feature, if one has it. Raise JobStepFailed if it cannot start."""
    implementation = step.job.resources.find_feature_action(key)
    if implementation is None:
        return declared
    job = step.job.running_job
    if step.scope.path:  # the job's plan must show it, or an older release could claim the job
        raise JobStepFailed(f"{key} cannot be part of a composite action; make it a step of the job")
    if key in job.actions:
        raise JobStepFailed(f"a job can use {key} only once")
    job.actions.add(key)
    return replace(declared, main=lambda call: implementation(call, job))


def evaluate_inputs(
    step: StepContext, definition: ActionFile | BuiltInAction, omitted: Sequence[str] = ()
) -> dict[str, str]:
    """Return the step's inputs, with defaults for the missing ones. Raise ExpressionError on failure."""
    inputs = step.render_all({name: text for name, text in step.use.step.with_.items() if name not in omitted})
    if isinstance(definition, ActionFile):
        supplied = {name.lower() for name in inputs}
        defaults = {name: spec.default for name, spec in definition.inputs.items() if name.lower() not in supplied}
        inputs.update(step.render_all(defaults))
    return inputs


def _add_placeholder_token(action: RepositoryAction | None, inputs: Mapping[str, str]) -> Mapping[str, str]:
    """Let `github-script` start without a token, which it demands even if the script never calls the API.

    Other actions get no placeholder, because it would turn their anonymous API calls into rejected ones.
    """
    if action is None or action.key != "actions/github-script":
        return inputs
    name = next((name for name in inputs if name.lower() == "github-token"), "github-token")
    return {**inputs, name: inputs.get(name) or "no-token-was-provided"}


def _format_token_hint(definition: ActionFile, inputs: Mapping[str, str]) -> str:
    """Return a hint if the action defaults to `github.token` and received none, since many actions require it."""
    token_inputs = [name for name, spec in definition.inputs.items() if "github.token" in str(spec.default)]
    return (
        " No GITHUB_TOKEN was provided; set it as a secret."
        if token_inputs and not any(map(inputs.get, token_inputs))
        else ""
    )


def _warn_about_usage(step: StepContext, definition: ActionFile) -> None:
    action = step.use.action
    if action is not None and isinstance(action.reference, LocalAction) and action.has_pre:
        step.output.warning(f"`pre` execution is not supported for local action from '{action.reference}'")
    declared = {name.lower(): spec for name, spec in definition.inputs.items()}
    for name in step.use.step.with_:
        if name.lower() in declared and (message := declared[name.lower()].deprecated):
            step.output.warning(f"Input '{name}' has been deprecated with message: {message}")


def _warn_about_unexpected_inputs(step: StepContext, valid: Sequence[str], inputs: Iterable[str]) -> None:
    declared = {name.lower() for name in valid}
    if unexpected := [name for name in inputs if name.lower() not in declared]:
        names, valid_names = "', '".join(unexpected), "', '".join(valid)
        step.output.warning(f"Unexpected input(s) '{names}', valid inputs are ['{valid_names}']")


def _report_unused_inputs(step: StepContext, action: BuiltInAction, inputs: Mapping[str, str]) -> None:
    _warn_about_unexpected_inputs(step, (*action.inputs, *action.unsupported, *action.unneeded), inputs)
    supplied = {name.lower() for name, value in inputs.items() if value.strip()}
    for name, reason in action.unsupported.items():
        if name.lower() in supplied:
            step.output.warning(f"Input '{name}' is not supported: {reason}.")
    for name, reason in action.unneeded.items():
        if name.lower() in supplied:
            step.write(f"Input '{name}' has no effect: {reason}.")


async def run_built_in(step: StepContext, action: BuiltInAction, inputs: Mapping[str, str]) -> None:
    """Run the handler of the current stage. Raise JobStepFailed on failure."""
    handler = action.post if step.stage == "post" else action.main
    assert handler is not None, "a stage is only started if the action defines it"
    await step.log_start(format_section("with", inputs))
    in_container = action.enters_container and await _can_enter_container(step)
    try:
        await handler(build_call(step, inputs, in_container))
    except ActionFailed as error:
        raise JobStepFailed(str(error)) from None


async def _can_enter_container(step: StepContext) -> bool:
    job, container = step.job, step.job.resources.containers.job
    if container is None:
        return False
    if job.container_problem is None:
        job.container_problem = await find_container_problem(container)
    if job.container_problem:
        step.output.warning(
            "This action runs outside the job container, and shares only the job's directories with it, because "
            f"Coterie's Python does not run in the container: {job.container_problem}"
        )
    return not job.container_problem


async def run_composite(
    step: StepContext, outputs: Mapping[str, str], directory: Path, inputs: Mapping[str, str], run_step: RunStep
) -> None:
    """Run the nested steps that belong to the current stage. Raise JobStepFailed or StepStopped."""
    await step.log_start((*format_section("with", inputs), *format_section("env", step.env)))
    scope = _create_scope(step, directory, inputs)
    try:
        for use in _select_steps(step.use.inner, step.stage):
            await run_step(step.job, scope, use, step.stage)
            if scope.is_broken:
                break
    finally:  # set outputs even if the action failed or was stopped
        if step.stage == "main":
            step.effects.outputs.update(
                await step.evaluate_with_hashes(lambda: _evaluate_outputs(step, scope, outputs))
            )
    if scope.status == "failure":
        raise JobStepFailed(scope.reason, already_logged=True)
    if scope.status == "cancelled":
        raise StepStopped(already_logged=True)


def _create_scope(step: StepContext, directory: Path, inputs: Mapping[str, str]) -> StepScope:
    """Create the scope that the nested steps share. The `post` stage sees the results of the earlier stage."""
    previous = step.use.inner_scope
    step.use.inner_scope = StepScope(
        github={**step.github, "action_path": str(step.job.config.workspace.to_job(directory))},
        inputs=inputs,
        steps=previous.steps if previous is not None and step.stage == "post" else {},
        caller_env={**step.scope.caller_env, **step.step_env},
        status="success",
        path=(*step.scope.path, step.use.step.id),
    )
    return step.use.inner_scope


def _select_steps(uses: tuple[StepInstance, ...], stage: Stage) -> tuple[StepInstance, ...]:
    match stage:
        case "pre":
            return tuple(use for use in uses if use.has_pre)
        case "main":
            return uses
        case "post":
            return tuple(use for use in reversed(uses) if use.has_post)


def _evaluate_outputs(step: StepContext, scope: StepScope, outputs: Mapping[str, str]) -> dict[str, str]:
    contexts = {**step.contexts, "steps": scope.steps, "inputs": cast(Json, scope.inputs), "github": dict(scope.github)}
    return {name: interpolate(template, contexts, step.build_functions()) for name, template in outputs.items()}
