"""Runs JavaScript actions, using the local Node.js, and Docker actions.

Source: actions/runner, src/Runner.Worker/Handlers/{NodeScriptActionHandler,ContainerActionHandler}.cs.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final, cast

import trio

from coterie.actions.runner.actions.node_program import find_node
from coterie.actions.runner.containers.engine import EngineFailed
from coterie.actions.runner.containers.factory import (
    CI_VARIABLES,
    ContainerFactory,
    build_env_options,
    split_command,
)
from coterie.actions.runner.containers.job_container import HOME, map_action_paths, to_action_container
from coterie.actions.runner.containers.spec import ContainerSpec
from coterie.actions.runner.containers.workspace_mover import WorkspaceMover
from coterie.actions.runner.images.builds import build_image
from coterie.actions.runner.jobs.contexts import NODE_HOOK_VARIABLE
from coterie.actions.runner.jobs.environment import ARCHIVERS_DIR
from coterie.actions.runner.steps.step_context import StepContext, format_section
from coterie.actions.runner.steps.step_process import open_files, run_process
from coterie.actions.runner.steps.step_use import JobStepFailed
from coterie.sandbox.isolation.job_processes import Exit, JobCommand
from coterie.sandbox.output_reader import OutputListener
from coterie.sandbox.untrusted_files import read_guarded
from coterie_protocols.names import IMAGE_PREFIX
from coterie_protocols.workflow.expressions import evaluate_templates, interpolate
from coterie_protocols.workflow.model import Json
from coterie_protocols.workflow.syntax.action_file import Docker, JavaScript

_ICU_DATA_VARIABLE: Final = "NODE_ICU_DATA"
"""Removed from the environment: the ICU data of another Node.js version would prevent startup."""


async def run_javascript(step: StepContext, action: JavaScript, directory: Path, inputs: Mapping[str, str]) -> None:
    """Run the action's script for the current stage. Raise JobStepFailed on failure."""
    file = {"pre": action.pre, "main": action.main, "post": action.post}[step.stage]
    script = directory / (file or "")
    files = open_files(step)
    container = step.job.resources.containers.job
    # The service listens on the host's loopback interface, which containers cannot reach.
    service = step.job.resources.service if container is None else None
    env = {
        **step.build_variables(),
        **build_input_variables(inputs),
        **{f"STATE_{name}": value for name, value in step.use.state.items()},
        **(await service.get_variables() if service is not None else {}),
    }
    env.pop(_ICU_DATA_VARIABLE, None)
    await step.log_start((*format_section("with", inputs), *format_section("env", step.env)))
    if read_guarded(script, step.job.readable_root, 0) is None:
        raise JobStepFailed(f"File not found: '{script}'")
    await step.job.config.trace.record_javascript(script, step.job.readable_root)
    node = await find_node(step, action.node, env) if container is None else await container.find_node()
    preload = ("--require", env[NODE_HOOK_VARIABLE]) if NODE_HOOK_VARIABLE in env else ()
    workspace = step.job.config.workspace
    if container is None:
        env["PATH"] += f":{workspace.to_job(workspace.support / ARCHIVERS_DIR)}"
    command = JobCommand((node, *preload, str(workspace.to_job(script))), env, workspace.job_source)
    await run_process(step, files, command, step.write)  # the action reports its own errors


def build_input_variables(inputs: Mapping[str, str]) -> dict[str, str]:
    """Return the inputs as environment variables: INPUT_ plus the upper-case name, with spaces replaced by _."""
    return {f"INPUT_{name.replace(' ', '_').upper()}": value for name, value in inputs.items()}


_DOCKERFILE: Final = re.compile(r"dockerfile\..*|.*dockerfile", re.IGNORECASE)


async def run_docker(step: StepContext, action: Docker, directory: Path, inputs: Mapping[str, str]) -> None:
    """Run the action's container for the current stage. Raise ExpressionError or JobStepFailed."""
    lowercase_inputs = {name.lower(): value for name, value in inputs.items()}
    contexts: dict[str, Json] = {**step.contexts, "inputs": cast(Json, dict(inputs))}
    action_env = evaluate_templates(action.env, contexts, step.build_functions())
    arguments = [interpolate(argument, contexts, step.build_functions()) for argument in action.args]
    entrypoints = {
        "pre": action.pre,
        "main": action.entrypoint or lowercase_inputs.get("entrypoint"),
        "post": action.post,
    }
    containers = step.job.resources.containers
    factory = await containers.open()  # must precede file creation: the container may run as any user
    files = open_files(step)
    env = {
        **CI_VARIABLES,
        **action_env,
        **containers.variables,
        **step.build_container_variables(),
        **build_input_variables(inputs),
        **{f"STATE_{name}": value for name, value in step.use.state.items()},
        "HOME": HOME,
    }
    await step.log_start((*format_section("with", inputs), *format_section("env", step.env)))
    network, env = await step.job.connect_action_container(env)
    container = _ActionContainer(
        factory=factory,
        mover=containers.workspace_mover,
        image=await _prepare_image(step, factory, action, directory),
        network=tuple(network),
        entrypoint=entrypoints[step.stage],
        arguments=tuple(arguments or split_command(lowercase_inputs.get("args", ""))),
    )
    command = JobCommand((), env, step.job.config.workspace.job_source)
    await run_process(step, files, command, step.write, container.run)


@dataclass(frozen=True, slots=True)
class _ActionContainer:
    """One run of an action's image, with the job's directories mounted."""

    factory: ContainerFactory
    mover: WorkspaceMover
    image: str
    network: tuple[str, ...]
    entrypoint: str | None
    arguments: tuple[str, ...]

    async def run(self, command: JobCommand, listener: OutputListener) -> Exit:
        """Run the container to completion with the environment of `command`, then remove it."""
        with self.mover.move_to_root():
            return await self._run_container(command, listener)

    async def _run_container(self, command: JobCommand, listener: OutputListener) -> Exit:
        factory, client = self.factory, self.factory.client
        to_container = partial(to_action_container, factory.rules.workspace)
        paths = map_action_paths(factory.rules.workspace)
        env = {name: to_container(value) for name, value in command.env.items()}
        env_options, client_env = build_env_options(env, client.allocate_path("env"))
        name = f"{factory.rules.owner}-{client.allocate_path('action').name}"
        network = self.network or (() if factory.rules.network else ("--network", "none"))
        finished = False
        try:
            with factory.usage.track_by_name(name):
                exit_ = await client.run(
                    *("run", "--rm", "--name", name, "--workdir", to_container(str(command.cwd))),
                    *network,
                    *(["--entrypoint", self.entrypoint] if self.entrypoint else []),
                    *(
                        *paths.build_mount_options(),
                        *env_options,
                        *factory.build_enforced_options(),
                        self.image,
                        *map(to_container, self.arguments),
                    ),
                    env=client_env,
                    listener=listener,
                )
            finished = True
        finally:
            if not finished:
                with trio.CancelScope(shield=True):
                    await _remove_container(factory, name)
        return exit_


async def _remove_container(factory: ContainerFactory, name: str) -> None:
    try:
        await factory.client.engine.query("rm", "--force", "--volumes", name)
    except EngineFailed as error:
        if "no such container" not in str(error).lower():
            factory.write(f"##[warning]cannot remove the action's container yet: {error}")


async def _prepare_image(step: StepContext, factory: ContainerFactory, action: Docker, directory: Path) -> str:
    """Pull or build the action's image. All stages of the action share the image."""
    if not step.use.image:
        if action.image.lower().startswith(IMAGE_PREFIX):
            step.use.image = await factory.ensure_image(ContainerSpec(action.image[len(IMAGE_PREFIX) :]))
        elif _DOCKERFILE.fullmatch(Path(action.image).name):
            repository, remedy = step.job.config.submission.git.repository, step.job.resources.containers.engine_remedy
            step.use.image = await build_image(
                factory, directory / action.image, repository, step.use.step.uses or "", remedy
            )
        else:
            raise JobStepFailed(f"'{action.image}' should be either '[path]/Dockerfile' or 'docker://image[:tag]'.")
    return step.use.image
