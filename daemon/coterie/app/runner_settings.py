"""Derives the runner's settings from the user's settings, for the daemon and for local runs."""

import os
import tempfile
from pathlib import Path
from typing import TYPE_CHECKING, Final
from urllib.parse import unquote, urlsplit

import trio

from coterie.actions.runner.actions.action_sources import ActionSources
from coterie.actions.runner.containers.engine import NoEngine, find_engine
from coterie.actions.runner.job_helpers.runner_program import detect_forge_kinds
from coterie.actions.runner.job_images.store import JOB_IMAGES_DIR
from coterie.actions.runner.jobs.package_mirrors import read_package_mirrors
from coterie.actions.runner.jobs.runner_settings import RunnerSettings, filter_environment
from coterie.actions.runner.jobs.tool_cache import list_tool_caches
from coterie.actions.runner.jobs.volumes import Volume, check_volumes
from coterie.sandbox.isolation.isolation import Isolation, IsolationSettings, ResourceLimits, build_confinement
from coterie.sandbox.isolation.job_processes import Grace
from coterie.sandbox.isolation.probe import find_isolation
from coterie.sandbox.isolation.strict import (
    UNTRUSTED_DECLINED,
    StrictSettings,
    StrictUnavailable,
    find_strict_isolation,
)
from coterie.sandbox.isolation.supervisors import Supervisors
from coterie.sandbox.isolation.toolchains import find_toolchains
from coterie.sandbox.processes.tracking import make_tracking_prefix
from coterie.system.locations import get_home_dir, get_user_homes
from coterie_protocols.errors import UserError

if TYPE_CHECKING:  # local runs import this module, and these are slow to import
    from coterie.cluster.status_views import IsolationView
    from coterie.settings.declarations import CoreSettings
    from coterie.settings.settings import Settings

INTERRUPT_SHARE: Final = 0.75
"""The fraction of `grace_s` to wait after SIGINT.

The remainder is the time to wait after SIGTERM. GitHub's runner waits 7.5 s and 2.5 s respectively.
"""


def build_runner_settings(settings: "CoreSettings") -> RunnerSettings:
    """Build the settings that the daemon and local runs share. It may read only settings marked `LOCAL_RUNS`."""
    interrupt_s = INTERRUPT_SHARE * settings.grace_s
    volumes = list_volumes(settings)
    return RunnerSettings(
        name=settings.name,
        env=filter_environment(os.environ, settings.job_env),
        env_patterns=settings.job_env,
        mirrors=read_package_mirrors(os.environ, get_home_dir(), settings.job_mirror_credentials),
        grace=Grace(interrupt_s=interrupt_s, terminate_s=settings.grace_s - interrupt_s),
        jobs_max=max(1, settings.slots),
        actions=ActionSources(
            overrides=settings.action_overrides,
            mirrors=settings.action_mirrors,
            url=settings.action_url,
            cache=settings.action_cache or settings.data_dir / "actions",
            runner_dir=settings.github.runner_dir,
            skipped=settings.skip_actions,
            ignores_unknown_lock=settings.action_lock_ignore_unknown,
            uses_credentials=settings.action_credentials,
            are_mirrors_public=settings.action_mirrors_public,
        ),
        isolation=IsolationSettings(
            level=settings.isolation,
            hidden=(settings.data_dir, settings.socket.parent, *(volume.path for volume in volumes)),
            shown=(*settings.isolation_shows, *filter(None, (settings.github.runner_dir,))),
            network=settings.job_network,
            tool_caches=list_tool_caches(settings.job_tool_cache, settings.data_dir, os.environ),
        ),
        job_limits=ResourceLimits(
            cpus=settings.job_cpus,
            memory=settings.job_memory,
            processes=settings.job_processes,
            disk=settings.job_disk or 0,
            files=settings.job_files,
        ),
        measures_disk_limit=settings.job_disk is None,
        containers=settings.container_engine,
        job_image_dir=settings.data_dir / JOB_IMAGES_DIR,
        uses_registry_logins=settings.container_credentials,
        volumes=volumes,
    )


def list_volumes(settings: "CoreSettings") -> tuple[Volume, ...]:
    """Raise UserError if one would expose what is private."""
    volumes = tuple(Volume(name, item.path.resolve(), item.read, item.write) for name, item in settings.volumes.items())
    check_volumes(volumes, settings.data_dir, [settings.socket])
    return volumes


def build_strict_settings(settings: "Settings") -> StrictSettings | None:
    """Return the settings of the strict sandbox, or None if untrusted jobs run like any other."""
    if settings.untrusted_isolation != "strict":
        return None
    url = urlsplit(settings.action_url)
    url_dir = Path(unquote(url.path)) if url.scheme == "file" else None
    local = (settings.action_mirrors, url_dir, *settings.action_overrides.values())
    private = (settings.action_cache, settings.network_key, settings.github.app_key)
    hidden = tuple(filter(None, (*private, *(() if settings.action_mirrors_public else local))))
    return StrictSettings(settings.untrusted_shows, settings.untrusted_reaches, hidden)


def probe_isolation(settings: "Settings") -> "IsolationView":
    """Probe the configured isolation as this user's daemon would. Raise IsolationFailed if it is unavailable."""

    async def find(directory: Path) -> "IsolationView":
        job_settings, strict_settings = build_runner_settings(settings), build_strict_settings(settings)
        confinement = build_confinement(job_settings.isolation, directory, job_settings.env.get("PATH", ""))
        supervisors = Supervisors(make_tracking_prefix(directory))
        async with supervisors.hold():
            isolation = await find_isolation(job_settings.isolation, confinement, supervisors, directory)
            strict = None
            if strict_settings is not None:
                strict = await find_strict_isolation(
                    job_settings.isolation, strict_settings, job_settings.env, supervisors, directory
                )
        return build_isolation_view(isolation, strict, settings.slots)

    with tempfile.TemporaryDirectory(prefix="coterie-") as directory:
        return trio.run(find, Path(directory))


def build_isolation_view(
    isolation: Isolation, strict: Isolation | StrictUnavailable | None, slots: int
) -> "IsolationView":
    """Describe the isolation for the control API. No problem is reported for a machine without slots."""
    from coterie.cluster.status_views import IsolationView

    level = isolation.level if isolation.accepts_jobs else "none"
    meaning = isolation.description if isolation.accepts_jobs else "this machine runs no jobs"
    if isolation.accepts_jobs and isinstance(strict, StrictUnavailable):
        meaning += f"{UNTRUSTED_DECLINED}, because {strict.reason}"
        if strict.remedy not in isolation.remedy:
            meaning += f" (fix: {strict.remedy})"
    problem, loss = (isolation.problem, isolation.loss) if slots else ("", "")
    if problem and isolation.is_unwanted_host:
        problem += ", so this machine runs no jobs of other machines"
    if loss and isinstance(strict, StrictUnavailable):
        loss += UNTRUSTED_DECLINED
    return IsolationView(level, meaning, dict(isolation.rejected.items()), problem, isolation.remedy, loss)


def list_local_toolchains() -> list[str]:
    """List the toolchains in this user's home directory, with their paths."""
    return [f"{toolchain.name} ({path})" for toolchain, path in find_toolchains(get_user_homes())]


def detect_container_engine(settings: "Settings") -> str:
    """Return the container engine that this user's daemon would use. Raise UserError if there is none."""
    try:
        return str(find_engine(settings.container_engine))
    except NoEngine as error:
        raise UserError(f"none: {error}", error.hint) from None


def list_runner_kinds(settings: "Settings") -> tuple[str, ...]:
    """Return the forges for which a runner program is installed: github, gitea, forgejo."""
    return detect_forge_kinds(settings.github.runner_dir)
