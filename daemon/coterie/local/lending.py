"""Lends this machine to a queue of GitHub, Gitea or Forgejo while a command runs; a daemon is not needed."""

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
"""The folder in the home that GitHub's own instructions name."""
TAKE_OFF_S_MAX: Final = 10.0
TELL_S: Final = 0.2
"""Changes within this time are told together."""
LOOK_S: Final = 5.0
"""The time between two looks at the jobs of a daemon here."""


@dataclass(frozen=True, slots=True)
class Telling:
    """Hears of single runners (name, what happened, last lines) and, when it changes, of the whole."""

    runner: Callable[[str, str, Sequence[str]], None]
    report: Callable[[KeeperReport], None]


def lend_here(lent: LentRunners, program: Path | None, slots: int, others: Callable[[], int], telling: Telling) -> None:
    """Runs runners here until a signal comes. `others` counts the jobs of a coterie here; it may block.

    Raises UserError where nothing can be lent.
    """
    configure_log("error", "auto")  # what happens is told by `telling`
    try:
        with work_place(user_data_dir() / "lent-work") as folder:
            folder.mkdir(mode=0o700)
            trio.run(_lend, lent, program, slots, others, telling, folder)
    except BaseExceptionGroup as group:
        raise user_error_in(group) or group from None


async def _lend(
    lent: LentRunners, program: Path | None, slots: int, others: Callable[[], int], telling: Telling, folder: Path
) -> None:
    jobs = JobRunner(folder, _settings_with(program, slots))
    load = [0]
    async with http_client() as http:
        async with lent_machine(jobs, slots, lambda: load[0], folder, telling.runner) as machine:
            mark = lent.mark(f"{platform.node()}/{os.geteuid()}", os.environ)
            lending = Lending(lent, lambda _: machine, mark, platform.node(), os.environ)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(_count_others, others, load)
                nursery.start_soon(_tell_changes, lending, telling.report)
                nursery.start_soon(lending.run, http)
                with trio.open_signal_receiver(*ending_signals()) as signals:
                    await anext(signals)
                nursery.cancel_scope.cancel()
        with trio.move_on_after(TAKE_OFF_S_MAX), suppress(UserError):  # else the server does it some day
            await lending.take_off()


def _settings_with(program: Path | None, slots: int) -> RunnerSettings:
    settings = standalone_settings()
    program = program or settings.actions.runner_dir or home_dir() / USUAL_PROGRAM
    if not labels_in(program):
        raise UserError(
            f"{program} has no runner program",
            "unpack actions/runner there (github.com/actions/runner/releases), or name its folder: --runner-dir DIR",
        )
    return replace(
        settings,
        name=platform.node(),
        grace=GRACE,
        jobs_max=slots,
        actions=replace(settings.actions, runner_dir=program),
        isolation=replace(settings.isolation, shown=(*settings.isolation.shown, program)),
    )


async def _count_others(others: Callable[[], int], load: list[int]) -> None:
    while True:
        load[0] = await trio.to_thread.run_sync(others, abandon_on_cancel=True)
        await trio.sleep(LOOK_S)


async def _tell_changes(lending: Lending, tell: Callable[[KeeperReport], None]) -> None:
    """Tells how it goes, whenever that is another than before."""
    told: KeeperReport | None = None
    while True:
        report = lending.report()
        if report is not None and (told is None or replace(report, silent_s=0.0) != replace(told, silent_s=0.0)):
            told = report
            tell(report)
        await trio.sleep(TELL_S)
