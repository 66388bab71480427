"""Runs JavaScript actions, using the local Node.js, and Docker actions.

Source: actions/runner, src/Runner.Worker/Handlers/{NodeScriptActionHandler,ContainerActionHandler}.cs.
"""

import hashlib
import re
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final, cast

import trio

from coterie.runner.actions.node_program import node_for
from coterie.runner.containers.creation import MARKS, Creation, copy_context, variable_options, words_of
from coterie.runner.containers.engine import EngineFailed
from coterie.runner.containers.engines import ACTION_LABEL
from coterie.runner.containers.job_container import HOME, places_of_action
from coterie.runner.containers.spec import ContainerSpec
from coterie.runner.steps.step_context import StepContext, listed
from coterie.runner.steps.step_process import open_files, run_process
from coterie.runner.steps.step_use import JobStepFailed
from coterie.sandbox.isolation.job_processes import Exit, JobCommand
from coterie.sandbox.output_reader import Listener
from coterie.sandbox.untrusted_files import remove_tree
from coterie_protocols.workflow.action_file import Docker, JavaScript
from coterie_protocols.workflow.action_reference import IMAGE_PREFIX
from coterie_protocols.workflow.expressions import evaluate_templates, interpolate
from coterie_protocols.workflow.model import Json

_HARMFUL: Final = "NODE_ICU_DATA"
"""Removed from the environment: the ICU data of another Node.js version would prevent startup."""


async def run_javascript(step: StepContext, action: JavaScript, directory: Path, inputs: Mapping[str, str]) -> None:
    """Run the action's script for the current stage. Raise JobStepFailed on failure."""
    file = {"pre": action.pre, "main": action.main, "post": action.post}[step.stage]
    script = directory / (file or "")
    files = open_files(step)
    container = step.job.tools.containers.job
    # The service listens on the host's loopback interface, which containers cannot reach.
    service = step.job.tools.service if container is None else None
    env = {
        **step.variables(),
        **input_variables(inputs),
        **{f"STATE_{name}": value for name, value in step.use.state.items()},
        **(await service.variables() if service is not None else {}),
    }
    env.pop(_HARMFUL, None)
    await step.begin((*listed("with", inputs), *listed("env", step.env)))
    if not script.is_file():
        raise JobStepFailed(f"File not found: '{script}'")
    node = await node_for(step, action.node, env) if container is None else await container.node()
    command = JobCommand((node, str(script)), env, step.job.setting.workspace.source)
    await run_process(step, files, command, step.job.write)  # the action reports its own errors


def input_variables(inputs: Mapping[str, str]) -> dict[str, str]:
    """Return the inputs as environment variables: INPUT_ plus the upper-case name, with spaces replaced by _."""
    return {f"INPUT_{name.replace(' ', '_').upper()}": value for name, value in inputs.items()}


_DOCKERFILE: Final = re.compile(r"dockerfile\..*|.*dockerfile", re.IGNORECASE)


async def run_docker(step: StepContext, action: Docker, directory: Path, inputs: Mapping[str, str]) -> None:
    """Run the action's container for the current stage. Raise ExpressionError or JobStepFailed."""
    lowercase_inputs = {name.lower(): value for name, value in inputs.items()}
    contexts: dict[str, Json] = {**step.contexts, "inputs": cast(Json, dict(inputs))}
    action_env = evaluate_templates(action.env, contexts, step.functions())
    arguments = [interpolate(argument, contexts, step.functions()) for argument in action.args]
    entrypoints = {
        "pre": action.pre,
        "main": action.entrypoint or lowercase_inputs.get("entrypoint"),
        "post": action.post,
    }
    containers = step.job.tools.containers
    factory = await containers.open()  # must precede file creation: the container may run as any user
    files = open_files(step)
    env = {
        **MARKS,
        **action_env,
        **step.container_variables(),
        **input_variables(inputs),
        **{f"STATE_{name}": value for name, value in step.use.state.items()},
        "HOME": HOME,
    }
    await step.begin((*listed("with", inputs), *listed("env", step.env)))
    container = _ActionContainer(
        creation=factory,
        image=await _image(step, factory, action, directory),
        network=tuple(containers.network_options()),
        entrypoint=entrypoints[step.stage],
        arguments=tuple(arguments or words_of(lowercase_inputs.get("args", ""))),
    )
    command = JobCommand((), env, step.job.setting.workspace.source)
    await run_process(step, files, command, step.job.write, container.run)


@dataclass(frozen=True, slots=True)
class _ActionContainer:
    """One run of an action's image, with the job's directories mounted."""

    creation: Creation
    image: str
    network: tuple[str, ...]
    entrypoint: str | None
    arguments: tuple[str, ...]

    async def run(self, command: JobCommand, listener: Listener) -> Exit:
        """Run the container to completion with the environment of `command`, then remove it."""
        factory, client = self.creation, self.creation.client
        paths = places_of_action(factory.rules.workspace)
        env = {name: paths.inside(value) for name, value in command.env.items()}
        env_options, client_env = variable_options(env, client.new_path("env"))
        id_file = client.new_path("id")
        network = self.network or (() if factory.rules.network else ("--network", "none"))
        finished = False
        try:
            exit_ = await client.run(
                *("run", "--rm", "--cidfile", str(id_file), "--workdir", paths.inside(str(command.cwd))),
                *network,
                *(["--entrypoint", self.entrypoint] if self.entrypoint else []),
                *(*paths.mounts(), *env_options, *factory.own_options(), self.image, *self.arguments),
                env=client_env,
                listener=listener,
            )
            finished = True
        finally:
            if not finished and id_file.exists():
                with trio.CancelScope(shield=True):
                    await _remove(factory, id_file.read_text().strip())
        return exit_


async def _remove(factory: Creation, id_: str) -> None:
    try:
        await factory.client.engine.ask("rm", "--force", "--volumes", id_)
    except EngineFailed as error:
        factory.write(f"##[warning]cannot remove the action's container yet: {error}")


async def _image(step: StepContext, factory: Creation, action: Docker, directory: Path) -> str:
    """Pull or build the action's image. All stages of the action share the image."""
    if not step.use.image:
        if action.image.lower().startswith(IMAGE_PREFIX):
            step.use.image = await factory.image(ContainerSpec(action.image[len(IMAGE_PREFIX) :]))
        elif _DOCKERFILE.fullmatch(Path(action.image).name):
            step.use.image = await _built(step, factory, directory / action.image)
        else:
            raise JobStepFailed(f"'{action.image}' should be either '[path]/Dockerfile' or 'docker://image[:tag]'.")
    return step.use.image


async def _built(step: StepContext, factory: Creation, dockerfile: Path) -> str:
    client, root = factory.client, factory.rules.workspace.root.resolve()
    context, id_file = client.new_path("context"), client.new_path("image")
    repository = step.job.setting.submission.git.get("repository", "")
    name = hashlib.sha256(f"{repository} {step.use.step.uses} {dockerfile.name}".encode()).hexdigest()[:16]
    factory.write(f"##[group]Building the image of {step.use.step.uses} ({client.engine})")
    try:
        await trio.to_thread.run_sync(copy_context, dockerfile.parent, root, context)
        exit_status = await client.run(
            *("build", "--label", f"{ACTION_LABEL}=1", "--tag", f"coterie-action:{name}", "--iidfile", str(id_file)),
            *factory.rules.build_options(),
            *("--file", str(context / dockerfile.name), str(context)),
            listener=factory.write,
        )
    finally:
        factory.write("##[endgroup]")
        await trio.to_thread.run_sync(remove_tree, context)
    if not exit_status.ok:
        raise JobStepFailed(f"cannot build the action's image: {exit_status}")
    image = id_file.read_text().strip()
    factory.images.append(image)
    return image
