"""Finds the best isolation that works here by trying it: a kernel may have it and still deny it."""

import os
import tempfile
from collections.abc import Iterable, Iterator
from dataclasses import replace
from pathlib import Path
from typing import Final

from coterie.sandbox.isolation.isolation import (
    GATEWAY,
    Confinement,
    Isolation,
    IsolationFailed,
    IsolationSettings,
    Level,
    Limits,
    NotConfined,
    Wanted,
    candidates,
    remedy,
)
from coterie.sandbox.isolation.job_processes import CannotStart, Exit, Grace, JobCommand, SupervisorLost, job_processes
from coterie.sandbox.isolation.kept_trial import KeptTrial
from coterie.sandbox.isolation.supervisors import Supervisors
from coterie.sandbox.workspace import Workspace, make_workspace

_TRIAL: Final = ("/bin/sh", "-c", "touch here && ! cat ../../other 2>/dev/null")


async def find_isolation(
    settings: IsolationSettings,
    confinement: Confinement,
    supervisors: Supervisors,
    work_dir: Path,
    kept: KeptTrial | None = None,
) -> Isolation:
    """The level that the settings name, or the best that works. Raises IsolationFailed where the one named does not.

    What is `kept` of an earlier trial counts for what would be tried first.
    """
    refused: dict[Level, str] = {}
    for each in _tries(confinement, settings.level):
        found = Isolation(each, refused, settings.level)
        if kept is not None and not refused and kept.take(each):
            return found
        why = await refusal(found, supervisors, work_dir)
        if why is None:
            refused.pop(each.level, None)
            return found
        refused[each.level] = why
    if settings.level == "walled":
        return Isolation(confinement, refused, "walled", takes_jobs=False)
    hint = "`isolation: auto` takes the best level that works; `coterie doctor` tells which that is."
    if confinement.gateway is not None:
        hint = f"{remedy(confinement.gateway)}; or set `job_network: true`"
    raise IsolationFailed(
        "; ".join(f"isolation {level} does not work here: {why}" for level, why in refused.items()), hint
    )


def _tries(confinement: Confinement, wanted: Wanted) -> Iterator[Confinement]:
    """The ways to try, best first. Not every file system can have layers, for example not one of a container."""
    for level in candidates(wanted):
        if level == "bwrap" and confinement.layered:
            yield replace(confinement, level=level)
        yield replace(confinement, level=level, layered=())


async def refusal(isolation: Isolation, supervisors: Supervisors, work_dir: Path) -> str | None:
    """The reason why a level is out of the question; None if it works."""
    confinement = isolation.confinement
    if isolation.level != "bwrap" and not confinement.network:
        return "it cannot keep steps from the network, as job_network asks"
    if isolation.level != "bwrap" and confinement.gateway is not None:
        return "it cannot give jobs a network of their own, as job_network asks"
    if confinement.gateway == "":
        return f"`job_network: own` needs {GATEWAY}, which is not installed"
    if isolation.level == "host":
        return None
    with tempfile.TemporaryDirectory(prefix="try-", dir=work_dir) as folder:
        own = Workspace(Path(folder) / "own")
        make_workspace(own)
        (Path(folder) / "other").touch()
        walls = isolation.of_job(own, Limits(), network=True)
        try:
            ended = await _run_trial(supervisors, replace(walls, layered=_samples(walls.layered)), own.source)
        except NotConfined as error:
            return error.why
        except (CannotStart, SupervisorLost) as error:
            return str(error)
    return None if ended.ok else "a step could read another job's files, or not write its own"


def _samples(folders: Iterable[str]) -> tuple[str, ...]:
    """Chooses a folder of each file system, since that decides whether there can be a layer over it."""
    return tuple({os.stat(folder).st_dev: folder for folder in folders}.values())


async def _run_trial(supervisors: Supervisors, confinement: Confinement, folder: Path) -> Exit:
    async with job_processes(supervisors, Grace(), confinement) as processes:
        try:
            return await processes.run(JobCommand(_TRIAL, {"PATH": "/usr/bin:/bin"}, folder), _ignore)
        except (CannotStart, NotConfined, SupervisorLost) as error:
            refusal = error
    raise refusal  # not within the context, which would put it in a group


def _ignore(_: str) -> None:
    """Drops the output of the trial: only its exit code counts."""
