"""Has the files of a job handled by a process of that job (`coterie.runner.inside`)."""

import json
import sys
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from types import MappingProxyType
from uuid import uuid4

import trio

from coterie.runner.built_in.action import ActionCall, ActionFailed
from coterie.runner.files.exchange import UnexpectedFile
from coterie.runner.inside.__main__ import ANSWER, REQUEST
from coterie.sandbox.isolation.job_processes import CannotStart, JobCommand, SupervisorLost
from coterie.sandbox.output_reader import Listener
from coterie_protocols.workflow.model import Json


async def in_job(
    call: ActionCall, task: str, env: Mapping[str, str] = MappingProxyType({}), **request: Json
) -> dict[str, Json]:
    """Runs a task of `coterie.runner.inside` in the workspace, its output in the log; returns what it answers.

    The answer comes from the job, and is to be checked as such. Raises ActionFailed.
    """
    answers: list[str] = []

    def on_line(line: str) -> None:
        if line.startswith(ANSWER):
            answers.append(line.removeprefix(ANSWER))
        else:
            call.write(line)

    argv = (sys.executable, "-I", "-m", "coterie.runner.inside", task)
    variables = {**call.variables, **env, REQUEST: json.dumps(request)}
    try:
        ended = await call.processes.run(
            JobCommand(argv, variables, call.workspace.source), Listener(on_line, cutter=call.masker)
        )
    except (CannotStart, SupervisorLost) as error:
        raise ActionFailed(str(error)) from None
    answer = _decoded(answers[-1]) if answers else None
    if answer is None:
        raise ActionFailed(f"the work on the job's files did not come to its end: {ended}")
    if "failed" in answer:
        raise ActionFailed(str(answer["failed"]))
    return answer


def _decoded(line: str) -> dict[str, Json] | None:
    with suppress(ValueError):
        answer: Json = json.loads(line)
        if isinstance(answer, dict):
            return answer
    return None


def new_name(kind: str) -> str:
    """A name that no file of the exchange has."""
    return f"{kind}-{uuid4().hex}"


async def lend(call: ActionCall, file: Path, kind: str) -> str:
    """The path of a copy of the daemon's `file`, for the job. Raises ActionFailed, DiskFailed."""
    name = new_name(kind)
    try:
        await trio.to_thread.run_sync(call.exchange.lend, file, name, trio.from_thread.check_cancelled)
    except UnexpectedFile as error:
        raise ActionFailed(str(error)) from None
    return call.exchange.path(name)


def number_in(answer: dict[str, Json], name: str) -> int:
    """A whole number of the job's answer, 0 where it is none."""
    value = answer.get(name)
    return value if isinstance(value, int) else 0
