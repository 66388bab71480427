"""`GitHubRunnerAutoscaler`: runners for GitHub's job queue, combined with the discovery of tagged workflows."""

import threading
from collections.abc import Callable, Generator, Sequence
from contextlib import contextmanager
from dataclasses import asdict
from pathlib import Path
from typing import Any, Final

import structlog
import trio

from coterie.app.log import use_program_log
from coterie.cli.render.output import print_message
from coterie.features.runners.autoscaler import AutoscalerStatus
from coterie.features.runners.command import RUNNERS_MAX, count_daemon_jobs
from coterie.features.runners.runner_host import RunnerCallbacks, cancel_when_set, host_runners
from coterie.features.runners.scopes import RunnerConfig
from coterie.p2p.discovery import P2PWorkflowDiscoveryService
from coterie.p2p.scheduler import P2PWorkflowScheduler
from coterie.system.machine import count_cpus
from coterie_protocols.errors import UserError

STOP_S_MAX: Final = 30.0

log = structlog.get_logger(__name__)


class GitHubRunnerAutoscaler:
    """Runs the jobs that `owner` (default: the token's account) queues for `label`, like `coterie github autoscaler`.

    At most `max_runners` runners (default: one per CPU) run at a time. With `enable_p2p`, `p2p_discovery` polls for
    tagged workflows every `poll_interval` seconds, and up to half of the runners are reserved while tasks of
    `p2p_scheduler` are pending. `runner_dir` holds the runner program. `since_days` is ignored, because pending jobs
    are read from the queue. It listens to the queue continuously, so there is no `check_and_scale` method.
    """

    def __init__(
        self,
        owner: str | None = None,
        poll_interval: float = 60,
        max_runners: int | None = None,
        enable_p2p: bool = True,
        *,
        label: str = "coterie",
        runner_dir: str | Path | None = None,
        scheduler: P2PWorkflowScheduler | None = None,
        since_days: int | None = None,
    ) -> None:
        if max_runners is not None and not (isinstance(max_runners, int) and 1 <= max_runners <= RUNNERS_MAX):
            raise ValueError(f"max_runners must be an integer between 1 and {RUNNERS_MAX}, not {max_runners!r}")
        if not (isinstance(poll_interval, int | float) and poll_interval > 0):
            raise ValueError(f"poll_interval must be a positive number of seconds, not {poll_interval!r}")
        self.owner = owner
        self.poll_interval = poll_interval
        self.max_runners = max_runners or count_cpus()
        self.enable_p2p = enable_p2p
        self.label = label
        self.runner_dir = Path(runner_dir).expanduser().resolve() if runner_dir else None
        self.p2p_discovery = P2PWorkflowDiscoveryService(owner, poll_interval, scheduler)
        self.p2p_scheduler = self.p2p_discovery.scheduler
        self.running = False
        self._report: AutoscalerStatus | None = None
        self._stopping = threading.Event()
        self._has_run = False

    def start(
        self,
        on_report: Callable[[AutoscalerStatus], None] | None = None,
        on_runner_event: Callable[[str, str, Sequence[str]], None] | None = None,
    ) -> None:
        """Provide runners until `stop` is called or, in the main thread, until Ctrl-C or SIGTERM.

        `on_report` receives each change of the queue's state. `on_runner_event` receives a runner's name, the event and
        its last log lines. Raise UserError if this machine cannot provide runners.
        """
        if self.running:
            raise UserError("the autoscaler is already running", "call stop() first")
        if self._has_run:  # a `stop` that overtook the first `start`, in another thread, still applies
            self._stopping = threading.Event()
        self.running = self._has_run = True

        def record_report(report: AutoscalerStatus) -> None:
            self._report = report
            if on_report is not None:
                on_report(report)

        use_program_log()
        discovery = self.p2p_discovery
        discovery.owner, discovery.poll_interval = self.owner, self.poll_interval
        callbacks = RunnerCallbacks(on_runner_event or _log_runner_event, record_report)
        try:
            config = RunnerConfig(discovery.own_name(), self.label, self.max_runners, shares_slots=self.enable_p2p)
            with self._poll_in_background():
                host_runners(config, self.runner_dir, self.max_runners, self._count_pending, callbacks, self._stopping)
        finally:
            self.running, self._report = False, None

    def stop(self) -> None:
        """Make `start` stop its runners, unregister them and return. Safe to call from any thread."""
        self._stopping.set()

    def get_status(self) -> dict[str, Any]:
        """Return `running`, `queue` (the latest report, or None) and `tasks` (the scheduler's status)."""
        report = self._report
        return {"running": self.running, "queue": report and asdict(report), "tasks": self.p2p_scheduler.get_status()}

    def _count_pending(self) -> int:
        """Count the local jobs and tasks that compete with GitHub's queue for runners."""
        tasks = count_runnable_tasks(self.p2p_scheduler.get_status(), len(self.p2p_discovery.denied))
        return count_daemon_jobs(self.p2p_scheduler.client) + tasks

    @contextmanager
    def _poll_in_background(self) -> Generator[None]:
        """Poll for tagged workflows in a thread, because submitting one blocks."""
        if not self.enable_p2p:
            yield
            return
        thread = threading.Thread(target=trio.run, args=(self._poll_workflows,), daemon=True)
        thread.start()
        try:
            yield
        finally:
            self.stop()
            thread.join(STOP_S_MAX)

    async def _poll_workflows(self) -> None:
        """Poll until the autoscaler stops, printing a repeated error only once."""
        last_problem = ""

        def report_problem(stats: dict[str, Any]) -> None:
            nonlocal last_problem
            if stats["problem"] and stats["problem"] != last_problem:
                print_message(f"tagged workflows: {stats['problem']}")
            last_problem = stats["problem"]

        async with trio.open_nursery() as nursery:
            nursery.start_soon(cancel_when_set, self._stopping, nursery.cancel_scope)
            try:
                await self.p2p_discovery.poll_forever(report_problem)
            except UserError as error:
                print_message(f"cannot poll for tagged workflows: {error.message}")


def count_runnable_tasks(tasks: dict[str, Any], denied: int) -> int:
    """Count the pending tasks. Workflows that the policy denies count only while a worker is there to take them."""
    return max(0, int(tasks["pending_tasks"]) - (0 if tasks["assigned_tasks"] else denied))


def _log_runner_event(name: str, event: str, last_lines: Sequence[str]) -> None:
    log.info("runner event", runner=name, state=event, output="\n".join(last_lines))
