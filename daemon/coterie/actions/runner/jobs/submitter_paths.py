"""Keeps a command or a Python workflow away from the submitter's files, and from places where its own would be lost.

The job has a copy of the project. If it could read the original, it would test the wrong code. If it could write to
the sandbox's private copies of the machine's directories, it would succeed without a result.
"""

import os
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Final

from coterie.actions.runner.jobs.environment import build_base_environment
from coterie.actions.runner.jobs.runner_settings import SEARCH_PATH, RunnerSettings
from coterie.formats.submitter import Submitter
from coterie.sandbox.hosted_paths import HOSTED_TOOL_CACHE
from coterie.sandbox.isolation.isolation import Confinement, is_below
from coterie.sandbox.isolation.runtime_paths import PYTHON_PARTS, list_runtime_paths
from coterie.sandbox.isolation.toolchains import find_toolchain_dirs
from coterie.sandbox.processes.closed_paths import INSTALLATION_DIRS, list_open_dirs
from coterie.sandbox.processes.host_files import list_directory
from coterie.sandbox.processes.masking import PROGRAM_DIRS
from coterie.sandbox.workspace import Workspace
from coterie.system.locations import get_user_homes

_NEEDED_DIRS: Final = frozenset({*PROGRAM_DIRS, *INSTALLATION_DIRS, "/usr/local", "/tmp", "/var/tmp", "/dev/shm"})
"""No job works without these, even if the submitter has used one as a project or as a home directory."""
_DATA_DIRS: Final = ("/mnt", "/media", "/srv")
_PACKAGE_DIRS: Final = tuple(f"/var/{name}" for name in ("lib", "log", "cache", "spool", "mail", "backups", "tmp"))


def restrict_sandbox(confinement: Confinement, submitter: Submitter, settings: RunnerSettings) -> Confinement:
    """Return the sandbox for a job of `submitter`. It must already have its volumes and its image. This call blocks."""
    toolchains, extra_dirs = find_toolchain_dirs(get_user_homes())
    tools = list(map(os.path.realpath, (*toolchains, *extra_dirs, *map(str, settings.isolation.tool_caches))))
    data_dirs: tuple[str, ...] = _DATA_DIRS
    if not confinement.image:
        data_dirs += tuple(_find_data_dirs(tools, settings.env.get("PATH", "")))
    submitted = tuple(path for path in submitter.paths if os.path.realpath(path) not in _NEEDED_DIRS)
    confinement = replace(confinement, closed=(submitted, data_dirs, submitter.has_set_up))
    project = os.path.realpath(submitter.project)
    is_in_volume = is_below(f"{project}/", dict(confinement.volumes))
    if project in (*_NEEDED_DIRS, *confinement.hidden) or is_in_volume or not os.path.isdir(project):
        return confinement
    runtime = list(map(os.path.realpath, list_runtime_paths()))
    if project in runtime:  # the project's root is also that of Coterie's virtual environment or of its packages
        runtime += (f"{project}/{name}" for name in (*PYTHON_PARTS, "coterie", "coterie_protocols"))
    needed = (*runtime, *tools, *map(os.path.realpath, settings.isolation.shown))
    shown = {path for path in confinement.shown if not is_below(f"{path}/", [project])}
    shown |= {path for path in needed if is_below(path, [project]) and os.path.exists(path)}
    return replace(confinement, project=project, shown=tuple(sorted(shown)))


def _find_data_dirs(tools: Iterable[str], search_path: str) -> Iterator[str]:
    """Yield the machine's directories that an overlay may cover, and that belong to neither packages nor tools."""
    programs = [os.path.realpath(path) for path in (*tools, *search_path.split(":"), HOSTED_TOOL_CACHE)]
    directories = [path for path in _list_subdirectories(("/opt", "/var")) if path not in _PACKAGE_DIRS]
    if os.geteuid() != 0:  # the owner distinguishes them from those of packages, unless it is root
        candidates = _list_subdirectories(("/var/lib", "/var/log", "/var/cache", "/var/spool"))
        directories += (path for path in candidates if os.access(path, os.W_OK))
    for directory in directories:
        if not any(is_below(f"{path}/", [directory]) for path in programs):
            yield directory


def _list_subdirectories(parents: Iterable[str]) -> list[str]:
    entries = (entry for parent in parents for entry in list_directory(parent) or ())
    return [entry.path for entry in entries if entry.is_dir(follow_symlinks=False)]


def list_watched_dirs(confinement: Confinement, workspace: Workspace) -> list[str]:
    """Return the directories that the sandbox cannot close, so the job must look for new entries after each try."""
    parent = workspace.job_source.parent
    directories = [str(parent), str(parent.parent)] if workspace.has_fixed_paths else [str(parent)]
    if confinement.level == "bwrap" and confinement.closed:
        directories += list_open_dirs(confinement.closed)
    return directories


def withhold_project(base_env: Mapping[str, str], host_env: Mapping[str, str], project: str) -> Mapping[str, str]:
    """Return the `base_env` that was built from `host_env`, without the paths that lead into or through the project."""
    env: dict[str, str] = {}
    for name, value in host_env.items():
        if entries := [entry for entry in value.split(":") if not _is_in_project(entry, project)]:
            env[name] = ":".join(entries)
    return base_env if env == host_env else build_base_environment({"PATH": SEARCH_PATH, **env})


def _is_in_project(entry: str, project: str) -> bool:
    """`.venv` may be a link that leaves the project, and a link elsewhere may lead into it."""
    if not entry.startswith("/") or entry.startswith("//"):  # the rest of a URL
        return False
    path = Path(entry)
    return any(is_below(f"{os.path.realpath(part)}/", [project]) for part in (path, *path.parents))
