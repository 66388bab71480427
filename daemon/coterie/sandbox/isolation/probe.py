"""Selects the strongest working isolation level by probing, because a kernel can support a feature but deny its use."""

import os
import tempfile
from collections.abc import Collection, Iterable
from dataclasses import replace
from itertools import product
from pathlib import Path
from typing import Final

import trio

from coterie.sandbox.isolation.isolation import (
    SLIRP_PROGRAM,
    Confinement,
    Isolation,
    IsolationFailed,
    IsolationSettings,
    Level,
    NotConfined,
    ResourceLimits,
    find_shortfalls,
    list_candidate_levels,
)
from coterie.sandbox.isolation.job_processes import (
    CannotStart,
    Exit,
    Grace,
    JobCommand,
    SupervisorLost,
    job_processes,
)
from coterie.sandbox.isolation.probe_cache import ProbeCache
from coterie.sandbox.isolation.remedies import format_slirp_hint
from coterie.sandbox.isolation.supervisors import Supervisors
from coterie.sandbox.workspace import Workspace, make_workspace
from coterie.system.disk import translate_disk_errors

_FEATURES: Final = ("overlays", "network", "users")
"""The optional features of `bwrap`, the most important first."""
_PROBE_COMMAND: Final = ("/bin/sh", "-c", ': >here && ! (: <"$0") 2>/dev/null')
"""It uses only the shell, because NixOS has no other programs at the usual paths."""


async def find_isolation(
    settings: IsolationSettings,
    confinement: Confinement,
    supervisors: Supervisors,
    work_dir: Path,
    probe_cache: ProbeCache | None = None,
) -> Isolation:
    """Return the configured level, or the strongest level that works.

    The result has those optional features of `confinement` that work too. Raise IsolationFailed if the configured level
    does not work. A result in `probe_cache` is only used for the first level.
    """
    rejected: dict[Level, str] = {}
    plain = _remove_features(confinement, _FEATURES)

    async def probe(candidate: Confinement) -> str | None:
        return await probe_isolation(Isolation(candidate), supervisors, work_dir)

    def select(candidate: Confinement) -> Isolation:
        shortfalls = find_shortfalls(settings, candidate, confinement)
        return Isolation(candidate, rejected, settings.level, shortfalls=shortfalls)

    for level in list_candidate_levels(settings.level):
        best, *others = candidates = _list_candidates(replace(confinement if level == "bwrap" else plain, level=level))
        if probe_cache is not None and not rejected and (cached := probe_cache.take(*candidates)):
            return select(cached)
        if (reason := await probe(best)) is None:
            return select(best)
        if others and (reason := await probe(others[-1])) is None:
            for candidate in others:
                if candidate == others[-1] or await probe(candidate) is None:
                    return select(candidate)
        rejected[level] = reason or ""
    confinement = plain
    if settings.level == "walled":
        return Isolation(confinement, rejected, "walled", accepts_jobs=False)
    hint = "set `isolation: auto` to use the strongest available level; `coterie doctor` shows which one that is"
    if confinement.slirp_program is not None:
        hint = f"{format_slirp_hint(confinement.slirp_program)}; or set `job_network: true`"
    raise IsolationFailed(
        "; ".join(f"isolation {level} is not available: {reason}" for level, reason in rejected.items()), hint
    )


def _list_candidates(confinement: Confinement) -> list[Confinement]:
    """Return the confinement with each combination of its optional features, from all of them to none."""
    choices = product(*(((), (feature,)) for feature in _FEATURES))
    return list(dict.fromkeys(_remove_features(confinement, sum(removed, ())) for removed in choices))


def _remove_features(confinement: Confinement, features: Collection[str]) -> Confinement:
    if "overlays" in features:  # some file systems, such as a container's, do not support them
        confinement = replace(confinement, overlay_dirs=())
    if "network" in features and confinement.divert_program:
        confinement = replace(confinement, slirp_program=None, divert_program=None)
    # On the host's network, root's jobs need the machine's UID 0 to listen on ports below 1024.
    needs_real_root = os.geteuid() == 0 and confinement.network and confinement.slirp_program is None
    return replace(confinement, subordinate=()) if "users" in features or needs_real_root else confinement


async def probe_isolation(isolation: Isolation, supervisors: Supervisors, work_dir: Path) -> str | None:
    """Return the reason why an isolation level cannot be used, or None if it works."""
    confinement = isolation.confinement
    if isolation.level != "bwrap" and not confinement.network:
        return "it cannot block network access, which job_network requires"
    if isolation.level != "bwrap" and confinement.slirp_program is not None:
        return "it cannot give jobs a private network, which job_network requires"
    if confinement.slirp_program == "":
        return f"`job_network: own` requires {SLIRP_PROGRAM}, which is not installed"
    if isolation.level == "host":
        return None
    with translate_disk_errors(work_dir):
        await trio.Path(work_dir).mkdir(mode=0o700, parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="try-", dir=work_dir) as probe_dir:
        workspace = Workspace(Path(probe_dir) / "own")
        if isolation.level == "bwrap":
            workspace = workspace.with_fixed_paths("")
        make_workspace(workspace)
        (Path(probe_dir) / "other").touch()
        job_confinement = isolation.build_job_confinement(workspace, ResourceLimits(), network=True)
        overlay_dirs, shown = _sample_file_systems(job_confinement.overlay_dirs), job_confinement.shown
        if confinement.overlay_dirs and not overlay_dirs:  # a tool cache that does not exist yet will need an overlay
            overlay_dirs = (tempfile.mkdtemp(dir=os.path.dirname(job_confinement.job_dir)),)
            shown += overlay_dirs
        job_confinement = replace(job_confinement, overlay_dirs=overlay_dirs, shown=shown)
        try:
            exit_status = await _run_probe(
                supervisors,
                job_confinement,
                workspace,
            )
        except NotConfined as error:
            return error.reason
        except (CannotStart, SupervisorLost) as error:
            return str(error)
    return None if exit_status.ok else "a step could read another job's files, or could not write its own"


def _sample_file_systems(directories: Iterable[str]) -> tuple[str, ...]:
    """Pick one directory per file system, because overlay support depends on the file system."""
    return tuple({os.stat(directory).st_dev: directory for directory in directories}.values())


async def _run_probe(supervisors: Supervisors, confinement: Confinement, workspace: Workspace) -> Exit:
    argv = (*_PROBE_COMMAND, str(workspace.root.with_name("other")))
    async with job_processes(supervisors, Grace(), confinement) as processes:
        try:
            return await processes.run(
                JobCommand(argv, {"PATH": "/usr/bin:/bin"}, workspace.job_source), _discard_output
            )
        except (CannotStart, NotConfined, SupervisorLost) as error:
            failure = error
    raise failure  # outside the context manager, which would wrap it in an exception group


def _discard_output(_: str) -> None:
    """Ignore the probe's output. Only its exit code matters."""
