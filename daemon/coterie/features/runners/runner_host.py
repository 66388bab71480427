"""Provides self-hosted runners to GitHub, Gitea or Forgejo while a command runs, without a daemon."""

import os
import platform
import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

import trio

from coterie.actions.runner.job_helpers.runner_program import detect_runner_labels
from coterie.actions.runner.jobs.job_runner import JobRunner
from coterie.actions.runner.jobs.runner_settings import RunnerSettings
from coterie.app.event_loop import get_shutdown_signals
from coterie.app.local.execute import GRACE, lock_work_dir
from coterie.app.local.standalone_settings import load_standalone_settings
from coterie.features.runners.autoscaler import AutoscalerStatus
from coterie.features.runners.local_runner_pool import open_runner_pool
from coterie.features.runners.provider import RunnerProvider
from coterie.features.runners.scopes import RunnerConfig
from coterie.forge.client.api import http_client
from coterie.system.exception_groups import find_user_error
from coterie.system.locations import get_home_dir, get_user_data_dir
from coterie_protocols.errors import UserError

DEFAULT_RUNNER_DIR: Final = "actions-runner"
"""The directory under the home directory that GitHub's setup instructions use."""
DEREGISTER_S_MAX: Final = 10.0
REPORT_INTERVAL_S: Final = 0.2
"""Changes within this interval are reported together."""
LOAD_POLL_INTERVAL_S: Final = 5.0
"""How often to poll the local daemon for its number of jobs."""


@dataclass(frozen=True, slots=True)
class RunnerCallbacks:
    """Callbacks for events of one runner (name, event, last log lines) and for changes of the overall status."""

    on_runner_event: Callable[[str, str, Sequence[str]], None]
    on_report: Callable[[AutoscalerStatus], None]


def host_runners(
    config: RunnerConfig,
    runner_dir: Path | None,
    slots: int,
    count_daemon_jobs: Callable[[], int],
    callbacks: RunnerCallbacks,
    stopping: threading.Event | None = None,
) -> None:
    """Host runners until `stopping` is set or, in the main thread, a signal arrives. `stopping` is set on return.

    `count_daemon_jobs` counts the local daemon's jobs, and may block. Raise UserError if this machine cannot provide
    runners.
    """
    stopping = stopping or threading.Event()
    try:
        with lock_work_dir(get_user_data_dir() / "lent-work") as work_dir:
            work_dir.mkdir(mode=0o700)
            trio.run(_host, config, runner_dir, slots, count_daemon_jobs, callbacks, work_dir, stopping)
    except BaseExceptionGroup as group:
        raise find_user_error(group) or group from None
    finally:
        stopping.set()


async def cancel_when_set(event: threading.Event, scope: trio.CancelScope) -> None:
    """Cancel `scope` once any thread sets `event`. The caller must set it eventually, to end the waiting thread."""
    await trio.to_thread.run_sync(event.wait, abandon_on_cancel=True)
    scope.cancel()


async def _host(
    config: RunnerConfig,
    runner_dir: Path | None,
    slots: int,
    count_daemon_jobs: Callable[[], int],
    callbacks: RunnerCallbacks,
    work_dir: Path,
    stopping: threading.Event,
) -> None:
    jobs = JobRunner(work_dir, _build_settings(runner_dir, slots))
    load = [0]
    async with http_client() as http:
        async with open_runner_pool(jobs, slots, lambda: load[0], work_dir, callbacks.on_runner_event) as pool:
            host_tag = config.build_name_prefix(f"{platform.node()}/{os.geteuid()}", os.environ)
            provider = RunnerProvider(config, lambda _: pool, host_tag, platform.node(), os.environ)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(_poll_daemon_load, count_daemon_jobs, load)
                nursery.start_soon(_report_changes, provider, callbacks.on_report)
                nursery.start_soon(provider.run, http)
                nursery.start_soon(cancel_when_set, stopping, nursery.cancel_scope)
                if threading.current_thread() is threading.main_thread():
                    with trio.open_signal_receiver(*get_shutdown_signals()) as signals:
                        await anext(signals)
                    nursery.cancel_scope.cancel()
        with trio.move_on_after(DEREGISTER_S_MAX), suppress(UserError):  # the forge eventually removes leftovers
            await provider.unregister_runners()


def _build_settings(runner_dir: Path | None, slots: int) -> RunnerSettings:
    settings = load_standalone_settings()
    runner_dir = runner_dir or settings.actions.runner_dir or get_home_dir() / DEFAULT_RUNNER_DIR
    if not detect_runner_labels(runner_dir):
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


async def _poll_daemon_load(count_daemon_jobs: Callable[[], int], load: list[int]) -> None:
    while True:
        load[0] = await trio.to_thread.run_sync(count_daemon_jobs, abandon_on_cancel=True)
        await trio.sleep(LOAD_POLL_INTERVAL_S)


async def _report_changes(provider: RunnerProvider, on_report: Callable[[AutoscalerStatus], None]) -> None:
    """Report the status whenever it changes."""
    last_report: AutoscalerStatus | None = None
    while True:
        report = provider.get_status()
        if report is not None and (
            last_report is None or replace(report, silent_s=0.0) != replace(last_report, silent_s=0.0)
        ):
            last_report = report
            on_report(report)
        await trio.sleep(REPORT_INTERVAL_S)
