"""Turns the settings into those of the runner: for the daemon, and for runs without one."""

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
"""The share of `grace_s` after SIGINT; the rest comes after SIGTERM. GitHub's runner: 7.5 s and 2.5 s."""


def runner_settings(settings: Settings) -> RunnerSettings:
    """The runner's settings."""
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
    """Tries what the settings ask for, as a daemon of this user would. Raises IsolationFailed."""

    async def find(folder: Path) -> Isolation:
        jobs = runner_settings(settings)
        confinement = confinement_for(jobs.isolation, folder, jobs.env.get("PATH", ""))
        supervisors = Supervisors(tracking_prefix(folder))
        async with supervisors.held():
            return await find_isolation(jobs.isolation, confinement, supervisors, folder)

    with tempfile.TemporaryDirectory(prefix="coterie-") as folder:
        return trio.run(find, Path(folder))


def isolation_view(isolation: Isolation, slots: int) -> IsolationView:
    """The level of isolation for the control socket. A machine that takes no jobs anyway has no problem with it."""
    level = isolation.level if isolation.takes_jobs else "none"
    meaning = isolation.meaning if isolation.takes_jobs else "no job runs here"
    problem = isolation.problem if slots else ""
    return IsolationView(level, meaning, dict(isolation.refused.items()), problem, isolation.remedy)


def toolchains_here() -> list[str]:
    """The toolchains below this user's home, each with its folder."""
    return [f"{each.name} ({place})" for each, place in found_toolchains(user_homes())]


def containers_here(settings: Settings) -> str:
    """The container engine that a daemon of this user would use. Raises UserError where there is none."""
    try:
        return str(find_engine(settings.container_engine))
    except NoEngine as error:
        raise UserError(f"none: {error}", INSTALL_HINT) from None


def runner_programs_here(settings: Settings) -> tuple[str, ...]:
    """The servers for which this machine has a runner program: github, gitea, forgejo."""
    return kinds_in(settings.github.runner_dir)
