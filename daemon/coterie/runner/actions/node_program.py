"""Finds the Node.js of this machine that runs an action written in JavaScript."""

import os
import re
import shutil
from collections.abc import Iterator, Mapping
from glob import glob

from coterie.runner.inside.tool_setup import TOOLS
from coterie.runner.steps.step_context import StepContext
from coterie.runner.steps.step_use import JobStepFailed
from coterie.sandbox.isolation.job_processes import JobCommand
from coterie.system.locations import home_dir


async def node_for(step: StepContext, major: int, env: Mapping[str, str]) -> str:
    """The first that has the major version of the action or a later one. Raises JobStepFailed.

    Where all are older it is the first, and the log says so: most actions run with it all the same.
    """
    known = step.job.nodes
    if major not in known:
        found: dict[str, str] = {}
        for node in _nodes_here(step.job.setting.base_env.get("PATH", ""), env["PATH"]):
            found[node] = await _version(step, node, env)
            if _major(found[node]) >= major:
                known[major] = node
                break
        else:
            if not found:
                raise JobStepFailed(
                    "this action is written in JavaScript, and there is no node on this peer; install Node.js"
                )
            known[major], has = next(iter(found.items()))
            step.output.warning(f"This action is written for Node.js {major}, and runs with {has or 'an unknown one'}.")
    return known[major]


def _nodes_here(own_path: str, job_path: str) -> Iterator[str]:
    """The nodes on this machine: that of its search path, then those of version managers, newest first.

    One that the job has brought into its PATH counts only where there is none, as it may be old.
    """
    first = shutil.which("node", path=own_path)
    if first is None:
        yield from filter(None, (shutil.which("node", path=job_path),))
        return
    yield first
    for pattern in TOOLS["node"].elsewhere:
        for folder in sorted(glob(pattern.format(home=home_dir())), reverse=True):
            node = os.path.join(folder, "node")
            if os.path.isfile(node) and not os.path.samefile(node, first):
                yield node


def _major(version: str) -> int:
    found = re.match(r"v(\d+)\.", version)
    return int(found[1]) if found else 0


async def _version(step: StepContext, node: str, env: Mapping[str, str]) -> str:
    """Asks a node for its version, as a process of the job."""
    said: list[str] = []
    command = JobCommand((node, "--version"), env, step.job.setting.workspace.source)
    await step.job.tools.processes.run(command, said.append)
    return said[0] if said else ""
