"""The step `coterie/state`: checks its inputs, restores the directory, and arranges for it to be saved."""

import os
import re
from functools import partial
from pathlib import Path
from typing import Final

import trio

from coterie.actions.runner.built_in.action import ActionCall, ActionFailed, get_input, get_required_input
from coterie.actions.runner.built_in.container_runtime import PYTHON as CONTAINER_PYTHON
from coterie.actions.runner.built_in.job_socket import listen_to_job
from coterie.actions.runner.jobs.contexts import JobAttempt, build_needs_context
from coterie.actions.runner.jobs.feature_actions import LastLook, RunningJob
from coterie.actions.sandbox.hosted_paths import HOSTED_HOME
from coterie.actions.sandbox.image_programs import has_image_path
from coterie.features.state import request
from coterie.features.state.database import StateDatabase
from coterie.features.state.keeper import Keeper, NamedKeeper
from coterie.features.state.saver import CONTAINERS_HINT, CONTAINERS_PROBLEM, Saver
from coterie.features.state.saves import hash_json
from coterie.features.state.snapshots import Snapshot, StateDirectory
from coterie.formats.quantities import parse_duration_s
from coterie.system.disk import DISK_FULL_ERRNOS, DISK_FULL_HINT, DiskFailed
from coterie_protocols.errors import BadMessage
from coterie_protocols.names import STATE_NAME_PATTERN, STATE_NAME_RULE

INTERVAL_S_MIN: Final = 1.0
_CONTAINER_COMMAND: Final = f'#!/bin/sh\nexec {CONTAINER_PYTHON} -I -m {request.__name__} "$@"\n'


def identify_job(attempt: JobAttempt) -> str:
    """A job whose needs gave it other results does other work, so it has another state."""
    return hash_json([attempt.task, build_needs_context(attempt.needs)])


async def run_state_step(call: ActionCall, job: RunningJob, keeper: Keeper) -> None:
    """Raise ActionFailed, or UserError if another machine should try."""
    interval_s = _read_interval(call, job)
    path = _read_path(call)
    job.state_directory = path
    if isinstance(keeper, NamedKeeper):
        job.cleanup.push_async_callback(_end_turn, job, keeper)
    directory = await restore_directory(call, job, keeper, path)
    # Saving starts only now. After a failed restore, it would replace the state by an empty one.
    saver = Saver(keeper, directory, call.processes, job)
    listener = listen_to_job(call, request.SOCKET_VARIABLE, {"coterie": _CONTAINER_COMMAND})
    await job.cleanup.enter_async_context(listener)
    job.nursery.start_soon(saver.serve, listener)
    if isinstance(keeper, NamedKeeper):
        job.on_success = partial(saver.save_final, keeper)
    if interval_s is not None:
        job.last_look = LastLook(job.steps)
        job.nursery.start_soon(saver.save_periodically, interval_s, job.last_look)


async def _end_turn(job: RunningJob, keeper: NamedKeeper) -> None:
    if job.has_finished_steps:  # a task that is stopped has no result, and another machine ends its turn
        await keeper.end_turn()


def read_name(call: ActionCall) -> str:
    """Return the state's name, or "" if it has none."""
    name = get_input(call, "name")
    if "name" in call.inputs and not re.fullmatch(STATE_NAME_PATTERN, name):
        raise ActionFailed(f"`name` is not valid: {STATE_NAME_RULE}")
    return name


async def restore_directory(call: ActionCall, job: RunningJob, keeper: Keeper, path: Path) -> StateDirectory:
    root = call.workspace.root
    names = path.relative_to(root).parts
    directory = StateDirectory(root, names, trio.from_thread.check_cancelled, is_shared=job.has_containers())
    try:
        directory.create()
    except OSError as error:
        problem = f"cannot create the directory {get_input(call, 'path')}: {error.strerror}"
        raise ActionFailed(f"{problem}; no part of `path` may be a file or a link") from None
    outcome = await keeper.restore(partial(_unpack, directory), call.write)
    call.write(outcome.message)
    if outcome.warning:
        call.warn(outcome.warning)
    call.outputs["restored"] = str(outcome.is_new).lower()
    return directory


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


async def _unpack(directory: StateDirectory, snapshot: Snapshot, database: StateDatabase) -> None:
    try:
        await trio.to_thread.run_sync(directory.restore, snapshot, database)
    except (BadMessage, OSError) as error:
        if isinstance(error, OSError) and error.errno in DISK_FULL_ERRNOS:
            raise DiskFailed("the disk is too full for the job's state", DISK_FULL_HINT) from None
        raise ActionFailed(f"cannot restore the state: {error}; to start without it, rerun all jobs") from None
