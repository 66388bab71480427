"""Selects the Node.js executable that runs a JavaScript action."""

import os
import re
import shutil
from collections.abc import Iterator, Mapping
from glob import glob
from typing import Final

from coterie.actions.runner.actions.built_in_call import build_call
from coterie.actions.runner.built_in.action import ActionFailed, search_job_path
from coterie.actions.runner.job_helpers.setup.tool_setup import INSTALL_HINT
from coterie.actions.runner.job_helpers.tools.node import Node
from coterie.actions.runner.steps.step_context import StepContext
from coterie.actions.runner.steps.step_use import JobStepFailed
from coterie.sandbox.hosted_paths import HOSTED_TOOL_CACHE
from coterie.sandbox.image_programs import find_image_program
from coterie.sandbox.isolation.job_processes import JobCommand
from coterie.sandbox.processes.image_root import MACHINE_NODE
from coterie.system.locations import get_home_dir

_IMAGE_HINT: Final = "Add Node.js to the image or the tool cache, or set NODEJS_ORG_MIRROR on the machine."


async def find_node(step: StepContext, major: int, env: Mapping[str, str]) -> str:
    """Return an installed Node.js whose major version is at least `major`, or else download that version.

    If that fails, return an older one and log a warning, because most actions still work. In an image without one,
    return the machine's. Raise JobStepFailed if there is none.
    """
    selected = step.job.nodes
    if major not in selected:
        versions: dict[str, str] = {}
        workspace, base_path = step.job.config.workspace, step.job.config.base_env.get("PATH", "")
        candidates = [*_iter_node_candidates(base_path, workspace.image_root)]
        # A `node` that the job added to its PATH may be old, so it is used only if the host's PATH has none.
        for node in candidates or filter(None, [await search_job_path("node", env, workspace)]):
            versions[node] = await _query(step, (node, "--version"), env)
            if _parse_major(versions[node]) >= major:
                selected[major] = node
                break
        else:
            selected[major] = await _download_node(step, major, versions, env)
    return selected[major]


async def _download_node(step: StepContext, major: int, older: Mapping[str, str], env: Mapping[str, str]) -> str:
    from coterie.actions.runner.built_in.tools import set_up_tool  # lazy: most jobs need no download

    try:
        return f"{(await set_up_tool(build_call(step, {}), 'node', str(major), {})).directory}/bin/node"
    except ActionFailed as error:
        step.write(problem := str(error))
    if not older and step.job.config.workspace.image_root:
        # Unlike `--version`, this fails if Node.js lacks its other files, as Debian's does outside the machine.
        script = '"$0" -p process.version 2>/dev/null'
        if not _parse_major(version := await _query(step, ("/bin/sh", "-c", script, MACHINE_NODE), env)):
            raise JobStepFailed(f"cannot run a JavaScript action: {problem.partition(INSTALL_HINT)[0]}{_IMAGE_HINT}")
        step.output.warning(f"This action runs on the machine's Node.js {version}, because the job's image has none.")
        step.job.config.trace.block("it used the machine's Node.js in an image")
        return MACHINE_NODE
    if not older:
        raise JobStepFailed("cannot run a JavaScript action: node is not installed on this machine; install Node.js")
    node, version = next(iter(older.items()))
    step.output.warning(f"This action targets Node.js {major} but is running on {version or 'an unknown version'}.")
    return node


def _iter_node_candidates(host_path: str, image_root: str) -> Iterator[str]:
    """Yield the `node` on the host's PATH, then those of version managers, newest first."""
    if image_root:
        yield from filter(None, [find_image_program(image_root, "node", host_path)])
        return
    first = shutil.which("node", path=host_path)
    if first is None:
        return
    yield first
    for pattern in Node.dir_globs:
        for directory in sorted(glob(pattern.format(home=get_home_dir(), cache=HOSTED_TOOL_CACHE)), reverse=True):
            node = os.path.join(directory, "node")
            if os.path.isfile(node) and not os.path.samefile(node, first):
                yield node


def _parse_major(version: str) -> int:
    match = re.match(r"v(\d+)\.", version)
    return int(match[1]) if match else 0


async def _query(step: StepContext, arguments: tuple[str, ...], env: Mapping[str, str]) -> str:
    """Run a command as a job process and return the first line of its output."""
    output: list[str] = []
    command = JobCommand(arguments, env, step.job.config.workspace.job_source)
    await step.job.resources.processes.run(command, lambda line: None if output else output.append(line))
    return output[0] if output else ""
