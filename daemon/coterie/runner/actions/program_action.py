"""Runs actions that are programs: JavaScript with the node of this machine, and container images.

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
"""Another node's data would keep this one from starting."""


async def run_javascript(step: StepContext, action: JavaScript, folder: Path, inputs: Mapping[str, str]) -> None:
    """Runs the action's file for this stage. Raises JobStepFailed."""
    file = {"pre": action.pre, "main": action.main, "post": action.post}[step.stage]
    script = folder / (file or "")
    files = open_files(step)
    container = step.job.tools.containers.job
    # It listens on this machine's loopback, which no container has.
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
    await run_process(step, files, command, step.job.write)  # what went wrong, the action itself points out


def input_variables(inputs: Mapping[str, str]) -> dict[str, str]:
    """The variables in which an action finds its inputs: INPUT_ and the name in upper case, with _ for each blank."""
    return {f"INPUT_{name.replace(' ', '_').upper()}": value for name, value in inputs.items()}


_DOCKERFILE: Final = re.compile(r"dockerfile\..*|.*dockerfile", re.IGNORECASE)


async def run_docker(step: StepContext, action: Docker, folder: Path, inputs: Mapping[str, str]) -> None:
    """Runs the action's container for this stage. Raises ExpressionError, JobStepFailed."""
    given = {name.lower(): value for name, value in inputs.items()}
    contexts: dict[str, Json] = {**step.contexts, "inputs": cast(Json, dict(inputs))}
    own_env = evaluate_templates(action.env, contexts, step.functions())
    arguments = [interpolate(each, contexts, step.functions()) for each in action.args]
    entrypoints = {"pre": action.pre, "main": action.entrypoint or given.get("entrypoint"), "post": action.post}
    containers = step.job.tools.containers
    creation = await containers.open()  # before the files are made: its user may be anybody
    files = open_files(step)
    env = {
        **MARKS,
        **own_env,
        **step.container_variables(),
        **input_variables(inputs),
        **{f"STATE_{name}": value for name, value in step.use.state.items()},
        "HOME": HOME,
    }
    await step.begin((*listed("with", inputs), *listed("env", step.env)))
    container = _ActionContainer(
        creation=creation,
        image=await _image(step, creation, action, folder),
        network=tuple(containers.network_options()),
        entrypoint=entrypoints[step.stage],
        arguments=tuple(arguments or words_of(given.get("args", ""))),
    )
    command = JobCommand((), env, step.job.setting.workspace.source)
    await run_process(step, files, command, step.job.write, container.run)


@dataclass(frozen=True, slots=True)
class _ActionContainer:
    """One run of an action's image, with the job's folders."""

    creation: Creation
    image: str
    network: tuple[str, ...]
    entrypoint: str | None
    arguments: tuple[str, ...]

    async def run(self, command: JobCommand, listener: Listener) -> Exit:
        """Runs it to its end, with the environment of `command`. The container goes with it."""
        creation, client = self.creation, self.creation.client
        places = places_of_action(creation.rules.workspace)
        env = {name: places.inside(value) for name, value in command.env.items()}
        given, passed = variable_options(env, client.new_path("env"))
        id_file = client.new_path("id")
        network = self.network or (() if creation.rules.network else ("--network", "none"))
        ended = False
        try:
            exit_ = await client.run(
                *("run", "--rm", "--cidfile", str(id_file), "--workdir", places.inside(str(command.cwd))),
                *network,
                *(["--entrypoint", self.entrypoint] if self.entrypoint else []),
                *(*places.mounts(), *given, *creation.own_options(), self.image, *self.arguments),
                env=passed,
                listener=listener,
            )
            ended = True
        finally:
            if not ended and id_file.exists():
                with trio.CancelScope(shield=True):
                    await _remove(creation, id_file.read_text().strip())
        return exit_


async def _remove(creation: Creation, id_: str) -> None:
    try:
        await creation.client.engine.ask("rm", "--force", "--volumes", id_)
    except EngineFailed as error:
        creation.write(f"##[warning]The action's container cannot be removed yet: {error}")


async def _image(step: StepContext, creation: Creation, action: Docker, folder: Path) -> str:
    """The image of the action; one that is built serves all its stages."""
    if not step.use.image:
        if action.image.lower().startswith(IMAGE_PREFIX):
            step.use.image = await creation.image(ContainerSpec(action.image[len(IMAGE_PREFIX) :]))
        elif _DOCKERFILE.fullmatch(Path(action.image).name):
            step.use.image = await _built(step, creation, folder / action.image)
        else:
            raise JobStepFailed(f"'{action.image}' should be either '[path]/Dockerfile' or 'docker://image[:tag]'.")
    return step.use.image


async def _built(step: StepContext, creation: Creation, dockerfile: Path) -> str:
    client, root = creation.client, creation.rules.workspace.root.resolve()
    context, id_file = client.new_path("context"), client.new_path("image")
    repository = step.job.setting.submission.git.get("repository", "")
    name = hashlib.sha256(f"{repository} {step.use.step.uses} {dockerfile.name}".encode()).hexdigest()[:16]
    creation.write(f"##[group]Building the image of {step.use.step.uses} ({client.engine})")
    try:
        await trio.to_thread.run_sync(copy_context, dockerfile.parent, root, context)
        ended = await client.run(
            *("build", "--label", f"{ACTION_LABEL}=1", "--tag", f"coterie-action:{name}", "--iidfile", str(id_file)),
            *creation.rules.build_options(),
            *("--file", str(context / dockerfile.name), str(context)),
            listener=creation.write,
        )
    finally:
        creation.write("##[endgroup]")
        await trio.to_thread.run_sync(remove_tree, context)
    if not ended.ok:
        raise JobStepFailed(f"The image of the action cannot be built: {ended}")
    image = id_file.read_text().strip()
    creation.images.append(image)
    return image
