"""Derives the runner's settings from the user's settings, for the daemon and for local runs."""

import os
import tempfile
from pathlib import Path
from typing import Final

import trio

from coterie.cluster.views import IsolationView
from coterie.runner.actions.action_sources import ActionSources
from coterie.runner.containers.engine import NoEngine, find_engine
from coterie.runner.containers.engines import INSTALL_HINT
from coterie.runner.inside.runner_program import kinds_in
from coterie.runner.jobs.job_runner import RunnerSettings, passed_environment
from coterie.sandbox.isolation.isolation import Isolation, IsolationSettings, Limits, confinement_for
from coterie.sandbox.isolation.isolation_trial import find_isolation
from coterie.sandbox.isolation.job_processes import Grace
from coterie.sandbox.isolation.supervisors import Supervisors
from coterie.sandbox.isolation.toolchains import found_toolchains, user_homes
from coterie.sandbox.processes.tracking import tracking_prefix
from coterie.settings.job_defaults import job_disk
from coterie.settings.settings import Settings
from coterie_protocols.errors import UserError

INTERRUPT_SHARE: Final = 0.75
"""The fraction of `grace_s` to wait after SIGINT; the rest follows SIGTERM. GitHub's runner waits 7.5 s and 2.5 s."""


def runner_settings(settings: Settings) -> RunnerSettings:
    interrupt_s = INTERRUPT_SHARE * settings.grace_s
    return RunnerSettings(
        name=settings.name,
        env=passed_environment(os.environ),
        grace=Grace(interrupt_s=interrupt_s, terminate_s=settings.grace_s - interrupt_s),
        jobs_max=max(1, settings.slots),
        actions=ActionSources(
            overrides=settings.action_overrides,
            mirrors=settings.action_mirrors,
            url=settings.action_url,
            cache=settings.action_cache or settings.data_dir / "actions",
            runner_dir=settings.github.runner_dir,
        ),
        isolation=IsolationSettings(
            level=settings.isolation,
            hidden=(settings.data_dir, settings.socket.parent),
            shown=(*settings.isolation_shows, *filter(None, (settings.github.runner_dir,))),
            network=settings.job_network,
        ),
        job_limits=Limits(
            cpus=settings.job_cpus,
            memory=settings.job_memory,
            processes=settings.job_processes,
            disk=settings.job_disk or job_disk(settings.data_dir),
            files=settings.job_files,
        ),
        containers=settings.container_engine,
    )


def isolation_here(settings: Settings) -> Isolation:
    """Probe the configured isolation as this user's daemon would. Raise IsolationFailed if it is unavailable."""

    async def find(directory: Path) -> Isolation:
        job_settings = runner_settings(settings)
        confinement = confinement_for(job_settings.isolation, directory, job_settings.env.get("PATH", ""))
        supervisors = Supervisors(tracking_prefix(directory))
        async with supervisors.held():
            return await find_isolation(job_settings.isolation, confinement, supervisors, directory)

    with tempfile.TemporaryDirectory(prefix="coterie-") as directory:
        return trio.run(find, Path(directory))


def isolation_view(isolation: Isolation, slots: int) -> IsolationView:
    """Describe the isolation for the control API. No problem is reported for a machine without slots."""
    level = isolation.level if isolation.takes_jobs else "none"
    meaning = isolation.meaning if isolation.takes_jobs else "this machine runs no jobs"
    problem = isolation.problem if slots else ""
    return IsolationView(level, meaning, dict(isolation.refused.items()), problem, isolation.remedy)


def toolchains_here() -> list[str]:
    """List the toolchains in this user's home directory, with their paths."""
    return [f"{toolchain.name} ({path})" for toolchain, path in found_toolchains(user_homes())]


def containers_here(settings: Settings) -> str:
    """Return the container engine that this user's daemon would use. Raise UserError if there is none."""
    try:
        return str(find_engine(settings.container_engine))
    except NoEngine as error:
        raise UserError(f"none: {error}", INSTALL_HINT) from None


def runner_programs_here(settings: Settings) -> tuple[str, ...]:
    """Return the forges for which a runner program is installed: github, gitea, forgejo."""
    return kinds_in(settings.github.runner_dir)
