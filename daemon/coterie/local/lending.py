"""Provides self-hosted runners to GitHub, Gitea or Forgejo while a command runs, without a daemon."""

import os
import platform
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

import trio

from coterie.app.event_loop import ending_signals
from coterie.app.log import configure_log
from coterie.forge.api import http_client
from coterie.forge.runners.keeper import KeeperReport
from coterie.forge.runners.lending import Lending
from coterie.forge.runners.places import LentRunners
from coterie.local.lent_machine import lent_machine
from coterie.local.performing import GRACE, work_place
from coterie.local.standalone_settings import standalone_settings
from coterie.runner.inside.runner_program import labels_in
from coterie.runner.jobs.job_runner import JobRunner, RunnerSettings
from coterie.system.blame import user_error_in
from coterie.system.locations import home_dir, user_data_dir
from coterie_protocols.errors import UserError

USUAL_PROGRAM: Final = "actions-runner"
"""The directory under the home directory that GitHub's setup instructions use."""
TAKE_OFF_S_MAX: Final = 10.0
TELL_S: Final = 0.2
"""Changes within this interval are reported together."""
LOOK_S: Final = 5.0
"""How often to poll the local daemon for its number of jobs."""


@dataclass(frozen=True, slots=True)
class Telling:
    """Callbacks for events of one runner (name, event, last log lines) and for changes of the overall status."""

    runner: Callable[[str, str, Sequence[str]], None]
    report: Callable[[KeeperReport], None]


def lend_here(
    config: LentRunners, runner_dir: Path | None, slots: int, count_daemon_jobs: Callable[[], int], callbacks: Telling
) -> None:
    """Host runners until a signal arrives. `count_daemon_jobs` counts the local daemon's jobs, and may block.

    Raise UserError if this machine cannot provide runners.
    """
    configure_log("error", "auto")  # progress is reported through the callbacks
    try:
        with work_place(user_data_dir() / "lent-work") as work_dir:
            work_dir.mkdir(mode=0o700)
            trio.run(_lend, config, runner_dir, slots, count_daemon_jobs, callbacks, work_dir)
    except BaseExceptionGroup as group:
        raise user_error_in(group) or group from None


async def _lend(
    config: LentRunners,
    runner_dir: Path | None,
    slots: int,
    count_daemon_jobs: Callable[[], int],
    callbacks: Telling,
    work_dir: Path,
) -> None:
    jobs = JobRunner(work_dir, _settings_with(runner_dir, slots))
    load = [0]
    async with http_client() as http:
        async with lent_machine(jobs, slots, lambda: load[0], work_dir, callbacks.runner) as pool:
            host_tag = config.mark(f"{platform.node()}/{os.geteuid()}", os.environ)
            provider = Lending(config, lambda _: pool, host_tag, platform.node(), os.environ)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(_count_others, count_daemon_jobs, load)
                nursery.start_soon(_tell_changes, provider, callbacks.report)
                nursery.start_soon(provider.run, http)
                with trio.open_signal_receiver(*ending_signals()) as signals:
                    await anext(signals)
                nursery.cancel_scope.cancel()
        with trio.move_on_after(TAKE_OFF_S_MAX), suppress(UserError):  # otherwise the forge removes them eventually
            await provider.take_off()


def _settings_with(runner_dir: Path | None, slots: int) -> RunnerSettings:
    settings = standalone_settings()
    runner_dir = runner_dir or settings.actions.runner_dir or home_dir() / USUAL_PROGRAM
    if not labels_in(runner_dir):
        raise UserError(
            f"no runner program found in {runner_dir}",
            "extract actions/runner there (github.com/actions/runner/releases), or specify its directory with "
            "--runner-dir",
        )
    return replace(
        settings,
        name=platform.node(),
        grace=GRACE,
        jobs_max=slots,
        actions=replace(settings.actions, runner_dir=runner_dir),
        isolation=replace(settings.isolation, shown=(*settings.isolation.shown, runner_dir)),
    )


async def _count_others(count_daemon_jobs: Callable[[], int], load: list[int]) -> None:
    while True:
        load[0] = await trio.to_thread.run_sync(count_daemon_jobs, abandon_on_cancel=True)
        await trio.sleep(LOOK_S)


async def _tell_changes(provider: Lending, on_report: Callable[[KeeperReport], None]) -> None:
    """Report the status whenever it changes."""
    last_report: KeeperReport | None = None
    while True:
        report = provider.report()
        if report is not None and (
            last_report is None or replace(report, silent_s=0.0) != replace(last_report, silent_s=0.0)
        ):
            last_report = report
            on_report(report)
        await trio.sleep(TELL_S)
