"""The step `coterie/state`: checks its inputs, restores the directory, and arranges for it to be saved."""

import os
import re
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final

import trio

from coterie.actions.runner.built_in.action import (
    ActionCall,
    ActionFailed,
    get_boolean_input,
    get_input,
    get_required_input,
)
from coterie.actions.runner.built_in.container_runtime import PYTHON as CONTAINER_PYTHON
from coterie.actions.runner.built_in.job_socket import listen_to_job
from coterie.actions.runner.jobs.contexts import JobAttempt, build_needs_context
from coterie.actions.runner.jobs.feature_actions import LastLook, RunningJob
from coterie.features.state import request
from coterie.features.state.contents import Contents, SingleTree
from coterie.features.state.keeper import Keeper, NamedKeeper
from coterie.features.state.orderly_stop import OrderlyStop
from coterie.features.state.saver import CONTAINERS_HINT, CONTAINERS_PROBLEM, Saver
from coterie.features.state.saves import hash_json
from coterie.features.state.snapshots import StateDirectory
from coterie.formats.checked_secrets import CheckedSecrets
from coterie.formats.quantities import parse_duration_s
from coterie.sandbox.hosted_paths import HOSTED_HOME
from coterie.sandbox.image_programs import has_image_path
from coterie_protocols.names import SAVE_AFTER_STOP, STATE_NAME_PATTERN, STATE_NAME_RULE

INTERVAL_S_MIN: Final = 1.0
_CONTAINER_COMMAND: Final = f'#!/bin/sh\nexec {CONTAINER_PYTHON} -I -m {request.__name__} "$@"\n'


def identify_job(attempt: JobAttempt) -> str:
    """A job whose needs gave it other results does other work, so it has another state."""
    return hash_json([attempt.task, build_needs_context(attempt.needs)])


async def run_state_step(call: ActionCall, job: RunningJob, keeper: Keeper) -> None:
    """Raise ActionFailed, or UserError if another machine should try."""
    step = StateStep(call, job, keeper)
    contents = SingleTree(step.directory)
    await restore_contents(call, keeper, contents)
    await step.start_saving(contents)


class StateStep:
    """The constructor checks the inputs, and creates the directory. It raises ActionFailed."""

    def __init__(self, call: ActionCall, job: RunningJob, keeper: Keeper) -> None:
        self._call = call
        self._job = job
        self._keeper = keeper
        self._interval_s = _read_interval(call, job)
        self._saves_after_stop = get_boolean_input(call, SAVE_AFTER_STOP)
        if self._saves_after_stop and self._interval_s is None:
            raise ActionFailed(f"`{SAVE_AFTER_STOP}` needs `every`; add `every: 5m`, for example")
        job.state_directory = _read_path(call)
        self.directory = create_directory(call, job, job.state_directory)
        if isinstance(keeper, NamedKeeper):
            job.cleanup.push_async_callback(_end_turn, job, keeper)

    async def start_saving(self, contents: Contents, is_stopping: Callable[[], bool] = lambda: False) -> None:
        """The `contents` must have been restored. A save would otherwise replace the state by an empty one."""
        job = self._job
        saver = Saver(self._keeper, contents, self._call.processes, job, is_stopping)
        listener = listen_to_job(self._call, request.SOCKET_VARIABLE, {"coterie": _CONTAINER_COMMAND})
        await job.cleanup.enter_async_context(listener)
        if isinstance(self._keeper, NamedKeeper):
            job.on_success = partial(saver.save_final, self._keeper)
        if self._interval_s is None:
            job.nursery.start_soon(saver.serve, listener)
            return
        job.last_look = LastLook(job.steps)
        if self._saves_after_stop:
            stop = OrderlyStop(saver, self._call.processes, job, job.last_look)
            job.nursery.start_soon(stop.run, listener, self._interval_s)
        else:
            job.nursery.start_soon(saver.serve, listener)
            job.nursery.start_soon(saver.save_periodically, self._interval_s, job.last_look)


async def _end_turn(job: RunningJob, keeper: NamedKeeper) -> None:
    if job.has_finished_steps:  # a task that is stopped has no result, and another machine ends its turn
        await keeper.end_turn()


def read_name(call: ActionCall) -> str:
    """Return the state's name, or "" if it has none."""
    name = get_input(call, "name")
    if "name" in call.inputs and not re.fullmatch(STATE_NAME_PATTERN, name):
        raise ActionFailed(f"`name` is not valid: {STATE_NAME_RULE}")
    return name


def create_directory(call: ActionCall, job: RunningJob, path: Path) -> StateDirectory:
    root = call.workspace.root
    names = path.relative_to(root).parts
    checked = CheckedSecrets.read(call.variables)
    secrets = None if checked is None else checked.create_finder(call.variables)
    directory = StateDirectory(
        root, names, trio.from_thread.check_cancelled, is_shared=job.has_containers(), secrets=secrets
    )
    try:
        directory.create()
    except OSError as error:
        problem = f"cannot create the directory {get_input(call, 'path')}: {error.strerror}"
        raise ActionFailed(f"{problem}; no part of `path` may be a file or a link") from None
    return directory


async def restore_contents(call: ActionCall, keeper: Keeper, contents: Contents) -> None:
    outcome = await contents.restore(keeper, call.write)
    call.write(outcome.message)
    if outcome.warning:
        call.warn(outcome.warning)
    call.outputs["restored"] = str(outcome.is_new).lower()


def _read_interval(call: ActionCall, job: RunningJob) -> float | None:
    text = get_input(call, "every")
    if not text:
        return None
    try:
        interval_s = parse_duration_s(text)
    except ValueError as error:
        raise ActionFailed(f"`every` {error}") from None
    if interval_s < INTERVAL_S_MIN:
        raise ActionFailed(f"`every` must be at least {INTERVAL_S_MIN:g}s")
    if job.has_containers():
        raise ActionFailed(f"{CONTAINERS_PROBLEM}; {CONTAINERS_HINT}")
    return interval_s


def _read_path(call: ActionCall) -> Path:
    """Return the directory's path on the host."""
    workspace = call.workspace
    text = get_required_input(call, "path")
    if not text.isprintable() or "*" in text or text.startswith("$"):
        raise ActionFailed("`path` must name one directory, without patterns or shell variables")
    if text == "~" or text.startswith("~/"):
        text = str(workspace.home) + text[1:]
    path = Path(os.path.normpath(workspace.source / workspace.to_host(call.leave_container(text))))
    tops = (workspace.source, workspace.home, workspace.temp)
    if not any(map(path.is_relative_to, tops)) or any(top.is_relative_to(path) for top in tops):
        raise ActionFailed("`path` must be a subdirectory of the workspace, of ~ or of runner.temp, such as `data`")
    if workspace.image_root and path.is_relative_to(workspace.home):
        top = path.relative_to(workspace.home).parts[0]
        if top != "work" and has_image_path(workspace.image_root, f"{HOSTED_HOME}/{top}"):
            raise ActionFailed(f"~/{top} belongs to the job's image, so it cannot be saved; choose another `path`")
    return path
