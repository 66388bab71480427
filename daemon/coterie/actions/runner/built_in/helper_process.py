"""Runs the helpers in `coterie.actions.runner.job_helpers`.

They run as job processes, or in the job container, so that they access files with the privileges of steps.
"""

import json
import sys
from collections import deque
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from types import MappingProxyType
from uuid import uuid4

import trio

from coterie.actions.runner.built_in.action import ActionCall, ActionContainer, ActionFailed
from coterie.actions.runner.built_in.container_runtime import PYTHON as CONTAINER_PYTHON
from coterie.actions.runner.files.exchange import UnexpectedFile
from coterie.actions.runner.job_helpers.__main__ import REQUEST_VARIABLE, RESPONSE_PREFIX
from coterie.sandbox.isolation.job_processes import CannotStart, JobCommand, JobProcesses, SupervisorLost
from coterie.sandbox.output_reader import OutputListener
from coterie.sandbox.processes.image_root import HELPER_BIN_DIR
from coterie_protocols.workflow.model import Json


async def run_helper(
    call: ActionCall, task: str, env: Mapping[str, str] = MappingProxyType({}), **request: Json
) -> dict[str, Json]:
    """Run a job helper for an action in the workspace, and log its output. See `call_helper`."""
    listener = OutputListener(call.write, split_policy=call.masker)
    processes, python = (call.container, CONTAINER_PYTHON) if call.container else (call.processes, sys.executable)
    variables = {**call.variables, **env}
    if call.workspace.image_root:
        variables["PATH"] = f"{HELPER_BIN_DIR}:{variables.get('PATH', '')}"
    return await call_helper(processes, task, request, variables, call.source_dir, listener, python)


async def find_container_problem(container: ActionContainer) -> str:
    """Return why helpers cannot run in the job container, or an empty string if they can."""
    lines = deque[str](maxlen=1)
    try:
        await call_helper(
            container,
            "setup.programs.check",
            {},
            container.variables,
            Path("/"),
            OutputListener(lines.append),
            CONTAINER_PYTHON,
        )
    except ActionFailed as error:
        return lines[-1] if lines else str(error)
    return ""


async def call_helper(
    processes: JobProcesses | ActionContainer,
    task: str,
    request: Mapping[str, Json],
    env: Mapping[str, str],
    cwd: Path,
    listener: OutputListener,
    python: str = sys.executable,
) -> dict[str, Json]:
    """Run a job helper and return its response. Raise ActionFailed on failure.

    The response comes from the job and must be treated as untrusted input.
    """
    responses = deque[str](maxlen=1)

    def on_line(line: str) -> None:
        if line.startswith(RESPONSE_PREFIX):
            responses.append(line.removeprefix(RESPONSE_PREFIX))
        else:
            listener.on_line(line)

    argv = (python, "-I", "-m", "coterie.actions.runner.job_helpers", task)
    variables = {**env, REQUEST_VARIABLE: json.dumps(request)}
    variables.pop("LD_LIBRARY_PATH", None)  # after setup-python, it would give the helper another Python's library
    try:
        exit_status = await processes.run(JobCommand(argv, variables, cwd), replace(listener, on_line=on_line))
    except (CannotStart, SupervisorLost) as error:
        raise ActionFailed(str(error)) from None
    response = _decode_response(responses[-1]) if responses else None
    if response is None:
        raise ActionFailed(f"the job helper process exited without a response: {exit_status}")
    if "failed" in response:
        raise ActionFailed(str(response["failed"]))
    return response


def _decode_response(line: str) -> dict[str, Json] | None:
    with suppress(ValueError, RecursionError):
        response: Json = json.loads(line)
        if isinstance(response, dict):
            return response
    return None


def generate_file_name(kind: str) -> str:
    """Return a unique name for a file in the exchange directory."""
    return f"{kind}-{uuid4().hex}"


async def copy_to_job(call: ActionCall, file: Path, kind: str, bytes_max: int | None = None) -> str:
    """Copy a daemon file, or its start, to the job and return the copy's path. Raise ActionFailed or DiskFailed."""
    name = generate_file_name(kind)
    try:
        await trio.to_thread.run_sync(call.exchange.copy_in, file, name, trio.from_thread.check_cancelled, bytes_max)
    except UnexpectedFile as error:
        raise ActionFailed(str(error)) from None
    return call.exchange.get_path(name)


def get_response_int(response: dict[str, Json], name: str) -> int:
    """Return an integer field of a helper's response, or 0 if it is missing or not an integer."""
    value = response.get(name)
    return value if isinstance(value, int) else 0
