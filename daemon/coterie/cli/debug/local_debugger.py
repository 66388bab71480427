"""Offers the paused jobs of a local run on the terminal, one at a time."""

from collections import deque
from collections.abc import AsyncGenerator, Callable, Generator, Sequence
from contextlib import asynccontextmanager, contextmanager
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

import trio

from coterie.app.local.breakpoints import check_breakpoints
from coterie.app.local.execute import RunExit, execute_local_run
from coterie.app.local.preparation import PreparedRun
from coterie.app.local.recorder import RunReporter
from coterie.app.local.store.run_file import SavedJob, SavedRun
from coterie.cli.debug.session import debug_interactively
from coterie.cli.debug.terminal import require_terminal
from coterie.cli.render.formatting import format_count
from coterie.cli.render.output import print_error, print_message
from coterie.client.debugging import DebugClient
from coterie.formats.debug_protocol import LOG_PREFIX, Request, SessionEnded, touches_job
from coterie.node.ports.debugger import PausedJob, PauseRules
from coterie_protocols.errors import UserError
from coterie_protocols.workflow.model import Submission

if TYPE_CHECKING:
    from coterie.actions.runner.output.step_records import StepResult

PAUSE_S_MAX: Final = 24 * 3600.0
DEFERRED_CHARS_MAX: Final = 16 * 1024 * 1024
"""How much output of other jobs is kept for display while a shell is open. The logs always have all of it."""
_EVENT_CHARS: Final = 200
"""The memory that a deferred line needs even if it is empty."""


def build_pause_rules(on_failure: bool, before: Sequence[str], submission: Submission) -> PauseRules:
    """Return the rules for the command's options. Raise UserError for an unknown step, or if there is no terminal."""
    check_breakpoints(before, submission)
    option = "--shell-on-failure" if on_failure else "--break-before"
    require_terminal(option, "run the command in a terminal, or omit the option")
    return PauseRules(PAUSE_S_MAX, on_failure, tuple(before))


def debug_local_run(
    prepared: PreparedRun, run: SavedRun, reporter: RunReporter, jobs_max: int | None, rules: PauseRules, is_quiet: bool
) -> RunExit:
    """Like `execute_local_run`, but open a shell in each job that pauses."""
    debugger = LocalDebugger(rules, run, prepared.workflow.submission.plan.file, reporter, is_quiet)
    run_exit = execute_local_run(prepared, run, debugger.reporter, jobs_max, print_message, debugger)
    if rules.before and not debugger.has_reached_breakpoint:
        print_message(f"no job reached a breakpoint: {', '.join(rules.before)}")
    return run_exit


class LocalDebugger:
    """The debugger of a local run (ports.debugger.TerminalDebugger). The run must report through `reporter`.

    `workflow` is the name of the run's workflow file. If `is_quiet`, the wrapped reporter does not show step output.
    """

    def __init__(self, rules: PauseRules, run: SavedRun, workflow: str, reporter: RunReporter, is_quiet: bool) -> None:
        self.rules = rules
        self.reporter = DeferringReporter(reporter)
        self.has_reached_breakpoint = False
        self._run = run
        self._workflow = workflow
        self._is_quiet = is_quiet
        self._waiting: list[PausedJob] = []
        self._has_work = trio.Event()

    @property
    def is_touched(self) -> bool:
        return self._run.is_debugged

    def on_paused(self, job: PausedJob) -> None:
        self.has_reached_breakpoint |= job.describe().is_breakpoint
        self._waiting.append(job)
        self._has_work.set()

    def on_resumed(self, job: PausedJob) -> None:
        if job in self._waiting:
            self._waiting.remove(job)

    async def offer_jobs(self) -> None:
        while True:
            await self._has_work.wait()
            self._has_work = trio.Event()
            while self._waiting:
                with self.reporter.defer():
                    await self._offer(self._waiting.pop(0))

    async def _offer(self, job: PausedJob) -> None:
        request = self._run.request
        value_files = [Path(name) for name in request.value_files]
        client = DebugClient(partial(self._connect, job), value_files, {self._workflow: Path(request.file)})
        if self._waiting:
            print_message(f"\n{format_count(len(self._waiting), 'other paused job')} will be offered next.")
        try:
            await debug_interactively(client, Path(request.tree), can_detach=False, show_output=self._is_quiet)
        except SessionEnded as error:
            print_message(f"The shell was closed: {error.message}.")
        except UserError as error:
            print_error(error, as_json=False)
        job.abandon("the shell was closed")

    @asynccontextmanager
    async def _connect(self, job: PausedJob) -> AsyncGenerator[trio.abc.Stream]:
        ours, theirs = map(trio.SocketStream, trio.socket.socketpair())
        async with trio.open_nursery() as nursery, ours:
            nursery.start_soon(self._serve, job, theirs)
            yield ours

    async def _serve(self, job: PausedJob, stream: trio.abc.Stream) -> None:
        async with stream:
            await job.serve(stream, self._admit)

    def _admit(self, request: Request) -> None:
        if touches_job(request) and not self._run.is_debugged:
            self._run.record_debugging()


class DeferringReporter:
    """Wraps a `RunReporter`, and holds back its events while a shell has the terminal."""

    def __init__(self, reporter: RunReporter) -> None:
        self._reporter = reporter
        self._deferred: deque[Callable[[], None]] | None = None
        self._deferred_chars = self._dropped_lines = 0

    @contextmanager
    def defer(self) -> Generator[None]:
        deferred = self._deferred = deque()
        self._deferred_chars = self._dropped_lines = 0
        try:
            yield
        finally:
            self._deferred = None
            for report in deferred:
                report()
            if self._dropped_lines:
                print_message(f"{format_count(self._dropped_lines, 'line')} of output not shown; see: coterie logs")

    def on_job_started(self, job: str) -> None:
        self._report(partial(self._reporter.on_job_started, job))

    def on_step_started(self, job: str, title: str, depth: int) -> None:
        self._report(partial(self._reporter.on_step_started, job, title, depth))

    def on_line(self, job: str, text: str) -> None:
        if text.startswith(LOG_PREFIX):
            return  # the user has seen all of this in the shell
        if self._deferred is not None:
            self._deferred_chars += max(len(text), _EVENT_CHARS)
            if self._deferred_chars > DEFERRED_CHARS_MAX:
                self._dropped_lines += 1
                return
        self._report(partial(self._reporter.on_line, job, text))

    def on_step_finished(self, job: str, end: "StepResult") -> None:
        self._report(partial(self._reporter.on_step_finished, job, end))

    def on_job_finished(self, job: SavedJob) -> None:
        self._report(partial(self._reporter.on_job_finished, job))

    def _report(self, report: Callable[[], None]) -> None:
        if self._deferred is None:
            report()
        else:
            self._deferred.append(report)
